// Everything that moves and that CSS cannot do alone. Python marks the elements of the current step as `.new`.
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const calm = matchMedia("(prefers-reduced-motion: reduce)");
const SPEEDS = [1, 2, 4, 0.5];
const TRIP = 800; // how long a message travels (ms), as --trip in style.css
const DEMO_STEP = 2700;

let speed = 1;
let moved = new Set(); // the elements whose motion has started
const demo = { step: 1, timer: 0, isPaused: calm.matches };

// The factor by which all durations are stretched.
export const pace = () => 1 / speed;

// Start the motion of whatever is new on the page.
export function animate() {
  document.documentElement.style.setProperty("--pace", pace());
  all("[data-speed]").forEach((button) => (button.textContent = `${speed}×`));
  showDemo();
  const fresh = all(".page .arrow.new:not(.waiting), .letter");
  const starting = calm.matches ? [] : fresh.filter((element) => !moved.has(element));
  moved = new Set(fresh);
  const delay = starting.some((element) => element.matches(".arrived")) ? TRIP * pace() : 0;
  const shown = starting.filter((element) => !delay || !element.matches(".lost")); // a loss must not hide an arrival
  shown.slice(-12).forEach((element) => (element.matches(".letter") ? post(element, delay) : travel(element)));
}

// Move a message along its arrow, and along its link in the ring. A lost one dies on the way.
function travel(arrow) {
  const isLost = arrow.matches(".lost");
  fly(arrow.ownerSVGElement, arrow, arrow.querySelector(".shaft").getAttribute("d"), isLost ? "100%" : "94%");
  const [from, to] = [arrow.dataset.from, arrow.dataset.to].map((name) => all(".ring .end").find((end) => end.dataset.node === name));
  const place = (end) => end.getAttribute("transform").slice("translate(".length, -1);
  if (from && to) fly(from.ownerSVGElement, arrow, `M${place(from)}L${place(to)}`, isLost ? "50%" : "80%");
}

function fly(svg, arrow, path, end) {
  const add = (parent, tag) => parent.appendChild(document.createElementNS(svg.namespaceURI, tag));
  const packet = add(svg, "g");
  const [pill, label] = [add(packet, "rect"), add(packet, "text")];
  packet.classList.add("packet", ...[...arrow.classList].filter((name) => /^(b\d|lost)$/.test(name)));
  packet.ariaHidden = "true";
  const isDot = svg.closest(".log-page") !== null; // a log's picture is too dense for text, so `.bubble` has it
  label.textContent = isDot ? "" : arrow.dataset.label;
  const height = isDot && !svg.matches(".ring") ? 12 : 30;
  const width = isDot ? height : Math.max(height, label.getComputedTextLength() + 24);
  Object.entries({ x: -width / 2, y: -height / 2, width, height, rx: 15 }).forEach((pair) => pill.setAttribute(...pair));
  packet.style.offsetPath = `path("${path}")`;
  packet.style.setProperty("--end", end);
  packet.addEventListener("animationend", ({ target }) => target === packet && packet.remove());
}

// Move a message that was just sent from its sender's dot into its recipient's inbox.
function post(letter, delay) {
  const { from, sent } = letter.dataset;
  const dot = all(".board .mark.new").find(({ dataset }) => dataset.node === from && dataset.step === sent);
  if (!dot) return;
  const [start, end] = [dot.querySelector("circle"), letter].map((element) => element.getBoundingClientRect());
  const zoom = letter.currentCSSZoom ?? 1;
  const offset = `${(start.x - end.x - end.width / 2) / zoom}px ${(start.y - end.y) / zoom}px`;
  const frames = [{ translate: offset, scale: 0.1, opacity: 0 }, { opacity: 1, offset: 0.15 }, { translate: "0 0", scale: 1 }];
  letter.animate(frames, { duration: 600 * pace(), delay, easing: "ease-out", fill: "backwards" });
}

// The first screen contains its whole run. Reveal it up to the current step, and schedule the next one.
function showDemo() {
  clearTimeout(demo.timer);
  const stage = document.querySelector(".demo");
  if (!stage) return;
  const last = all(".captions p").length;
  if (demo.isPaused && !demo.timer) demo.step = last; // with reduced motion, start with the complete picture
  for (const element of all("[data-step]", stage)) {
    element.classList.toggle("future", element.dataset.step > demo.step);
    element.classList.toggle("new", Number(element.dataset.step) === demo.step);
  }
  for (const end of all(".end", stage)) {
    const mark = all(".mark:not(.future)", stage).findLast(({ dataset }) => dataset.node === end.dataset.node);
    end.setAttribute("class", `end ${mark?.getAttribute("class").replace("mark", "") ?? ""}`);
    end.querySelector(".status").textContent = mark?.querySelector("title").textContent ?? "";
  }
  document.querySelector(".take").dataset.do = `demo ${demo.step}`;
  document.querySelector("[data-pause]").textContent = demo.isPaused ? "Play" : "Pause";
  if (demo.isPaused || document.querySelector("dialog")) return;
  const next = () => {
    demo.step = (demo.step % last) + 1;
    animate();
  };
  demo.timer = setTimeout(next, DEMO_STEP * pace() * (demo.step === last ? 2 : demo.step === 1 ? 0.7 : 1));
}

addEventListener("click", ({ target }) => {
  if (target.matches("[data-speed]")) speed = SPEEDS[(SPEEDS.indexOf(speed) + 1) % SPEEDS.length];
  else if (target.matches("[data-pause]")) demo.isPaused = !demo.isPaused;
  else return;
  animate();
});
