// Sends each click to Python, and patches the returned HTML into the page. All rendering happens in Python.
//
// data-do="ACTION"       a click, a new value or a submitted form sends this action
// data-after="700"       the action is sent automatically after this many milliseconds
// data-keys="ArrowLeft"  these keys click the element
// data-key="node-A"      identifies an element across responses, so that it keeps its focus, its text and its animation
// data-next="SELECTOR"   gets the focus if the focused element disappears; otherwise the one with data-home does, or the caption
import { animate, pace } from "./motion.js";
import { ask } from "./python.js";

let state = null; // the PageState of the last response
let timer = 0;
const waiting = []; // actions that Python has not answered yet, the current one first

// A large screen shows a large page, so that the last row of a classroom can read it.
// A laptop's low window shows a slightly smaller one, so that four nodes fit above the playback bar.
const zoom = () => Math.max(innerWidth < 1280 ? 1 : 0.9, Math.min(innerWidth / 1280, innerHeight / 720, 2));

// Solved lessons and the choice of terms stay in this browser. Without storage, they last until a reload.
let saved = { solved: [], paper: false };

// Another tab may have saved something, so this precedes each use.
function load() {
  try {
    saved = { ...saved, ...JSON.parse(localStorage.getItem("paxos-lab")) };
  } catch (error) {
    console.warn(error);
  }
}

function save(changes) {
  saved = { ...saved, ...changes };
  try {
    localStorage.setItem("paxos-lab", JSON.stringify(saved));
  } catch (error) {
    console.warn(error);
  }
}

function remember(action) {
  const lesson = document.querySelector("[data-solved]")?.dataset.solved;
  load();
  if (lesson && !saved.solved.includes(lesson)) save({ solved: [...saved.solved, lesson] });
  if (action === "terms") save({ paper: Boolean(state.paper) });
  for (const button of document.querySelectorAll("[data-lesson]")) {
    button.classList.toggle("solved", saved.solved.includes(button.dataset.lesson));
  }
  for (const line of document.querySelectorAll("[data-progress]")) {
    line.textContent = `You have solved ${saved.solved.length} of ${line.dataset.progress} lessons.`;
  }
}

const quizOf = (state) => ({ quiz: state?.quiz, guesses: state?.guesses, right: state?.right });

// `visit` marks a move in the browser's history. It holds the state that was left there, if any.
async function send(action, value = "", visit = null) {
  const isMoving = value !== "" && waiting.length > 1 && action === "go" && waiting.at(-1).action === "go";
  if (isMoving) waiting.pop(); // while a slider moves, only its latest position matters
  waiting.push({ action, value, visit });
  if (waiting.length > 1) return;
  document.body.ariaBusy = "true";
  const busyTimer = setTimeout(() => document.body.classList.add("busy"), 250);
  while (waiting.length) {
    try {
      await exchange(waiting[0]);
      delete document.body.dataset.trouble;
    } catch (error) {
      waiting.length = 1;
      document.body.dataset.trouble = `The lab is not responding. Restart it, then reload this page. (${error.message})`;
    }
    waiting.shift();
  }
  clearTimeout(busyTimer);
  document.body.classList.remove("busy");
  document.body.ariaBusy = null;
}

async function exchange({ action, value, visit }) {
  if (visit?.state) {
    const { beside } = document.querySelector("[data-do=beside]") ? state : visit.state; // if this page had the choice
    state = { ...visit.state, paper: state?.paper, ...quizOf(state), beside }; // settings stay
  }
  const width = Math.round(innerWidth / zoom());
  const answer = JSON.parse(await ask({ do: action, value: value.toWellFormed(), state, width }));
  if (waiting.slice(1).some((later) => later.visit)) {
    state = answer.state; // keep its settings, but showing it would overwrite the place that the reader went to
    remember(action);
    return;
  }
  show(answer, action);
  const field = document.querySelector("[data-do=type] input");
  if (action === "type" && !state.is_trouble && field?.value === value) field.value = "";
  // Without the clipboard, the dialog goes on showing the text.
  if (answer.copy) navigator.clipboard?.writeText(answer.copy).then(() => send("copied"), console.warn);
}

function show(answer, action) {
  const isNewRun = state !== null && state.run !== answer.state.run && action !== "link";
  const wasHome = document.querySelector(".home") !== null;
  state = answer.state;
  history[isNewRun ? "pushState" : "replaceState"](state, "", answer.link); // so the browser's Back button undoes
  const focused = document.activeElement;
  const oldQuestion = document.querySelector(".answers");
  const fresh = document.createElement("template");
  fresh.innerHTML = answer.html;
  updateChildren(document.body, fresh.content);
  const leavesHome = wasHome && isNewRun;
  if (leavesHome || /^(start|lesson|solve|lecture|playlist|cluster|without|demo)/.test(action)) scrollTo(0, 0);
  const { style } = document.documentElement;
  style.setProperty("--caption", `${document.querySelector(".told")?.offsetHeight ?? 0}px`); // on a phone, the picture sticks below it
  style.zoom = zoom();
  style.setProperty("--zoom", style.zoom); // lengths like 88vh grow with it, but the window does not
  document.querySelectorAll("dialog:not([open])").forEach((dialog) => dialog.showModal());
  const question = document.querySelector(".answers[data-key]"); // of the quiz
  if (question && question !== oldQuestion) question.querySelector("button").focus();
  else if (!focused.isConnected || focused.disabled) moveFocusFrom(focused);
  revealNext(action);
  remember(action);
  animate();
  clearTimeout(timer);
  const later = document.querySelector("[data-after]");
  if (later) timer = setTimeout(() => waiting.length || send(later.dataset.do), later.dataset.after * pace());
}

// The focus never moves into a text field, where the arrow keys would stop moving through the run.
function moveFocusFrom(gone) {
  const scope = document.querySelector("dialog") ?? document;
  const candidates = [gone.dataset.next, "[data-home]:enabled", ".guide"].map((it) => it && scope.querySelector(it));
  candidates.find((it) => it && !it.disabled)?.focus({ preventScroll: true });
}

// On a phone, the caption and the picture cover the top of the page, and the playback bar covers the bottom.
// Scroll a newly highlighted message into the room between them, unless the reader is at the controls below.
let revealed = null;
function revealNext(action) {
  const letter = document.querySelector(".letter.next");
  const isNew = letter !== null && letter !== revealed;
  revealed = letter;
  if (!isNew || /^(type|act cut|act heal)/.test(action)) return;
  const covers = [...document.querySelectorAll(".told, .board .space-time")];
  const stuck = covers.filter((cover) => getComputedStyle(cover).position === "sticky");
  if (!stuck.length) return;
  const ceiling = stuck.reduce((sum, cover) => sum + cover.getBoundingClientRect().height, 0);
  const floor = innerHeight - document.querySelector(".time").offsetHeight;
  const { top, bottom } = letter.getBoundingClientRect();
  if (top < ceiling || bottom > floor) scrollBy(0, (top + bottom - ceiling - floor) / 2);
}

// Patch an element to match a fresh one, changing only what differs.
function update(old, fresh) {
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    old.setAttribute(name, value);
    if (name === "value" && old.type !== "range") old.value = value;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  if (old.type === "range" && waiting.length < 2) old.value = fresh.getAttribute("value"); // not while it moves
  if (old.type === "checkbox" && old.dataset.do) old.checked = fresh.hasAttribute("checked");
  updateChildren(old, fresh);
}

function updateChildren(old, fresh) {
  const key = (node) => node?.dataset?.key;
  const keyed = new Map([...old.children].filter(key).map((child) => [key(child), child]));
  const wanted = new Set([...fresh.children].map(key));
  keyed.forEach((child, name) => wanted.has(name) || child.remove());
  let here = old.firstChild;
  for (const next of [...fresh.childNodes]) {
    const same = key(next) ? keyed.get(key(next)) : key(here) ? null : here;
    if (same?.nodeName !== next.nodeName) {
      old.insertBefore(next, here);
      continue;
    }
    if (same === here) here = here.nextSibling;
    else old.insertBefore(same, here);
    if (next.nodeType === Node.ELEMENT_NODE) update(same, next);
    else if (same.data !== next.data) same.data = next.data;
  }
  while (here) {
    const rest = here.nextSibling;
    here.remove();
    here = rest;
  }
}

// A click in the hint or a dialog replaces its buttons, so the rest of a double click would hit another one.
let isSingleClickOnly = false;
addEventListener("click", ({ target, detail }) => {
  if (detail > 1 && isSingleClickOnly) return;
  isSingleClickOnly = target.closest(":is(.hint, dialog) button") !== null;
  const hit = target.closest("[data-do]");
  if (hit && !hit.matches("form, input, .demo .arrow")) {
    send(hit.dataset.do);
  } else if (target.matches("dialog")) target.close(); // a click on the backdrop
});
addEventListener("input", ({ target }) => target.dataset.do && send(target.dataset.do, target.value));
addEventListener("submit", (event) => {
  event.preventDefault();
  send(event.target.dataset.do, [...new FormData(event.target).values()].join(" "));
});
addEventListener("close", ({ target }) => target.isConnected && send("close"), true);
addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (event.ctrlKey || event.altKey || event.metaKey || target.closest("dialog")) return;
  if (target.matches("input:not([type=checkbox])") && !key.startsWith("Page")) return;
  if (target.matches("[role=button]") && (key === "Enter" || key === " ")) send(target.dataset.do);
  const button = document.querySelector(`[data-keys~="${CSS.escape(key)}"]`);
  if (!button) return;
  event.preventDefault();
  button.click();
});
addEventListener("popstate", ({ state }) => send(state ? "look" : "link", state ? "" : location.hash, { state }));
addEventListener("focusin", ({ target }) => target.matches("textarea[readonly]") && target.select());
addEventListener("focus", () => document.querySelector(".workbench") && send("look")); // its file may have been edited
let shownWidth = innerWidth / zoom();
addEventListener("resize", () => {
  if (shownWidth !== innerWidth / zoom() || zoom() > 1) send("look"); // phones resize whenever they scroll
  shownWidth = innerWidth / zoom();
});
load();
const quiz = quizOf(history.state); // a new tab has no history
if (saved.paper || quiz.quiz || quiz.guesses) state = { paper: saved.paper, ...quiz }; // without a state, a static site has the first answers ready
send("link", location.hash);
