// Sends a request to Python, which runs in a web worker. Until it has started, precomputed responses cover the
// reader's first clicks.
const worker = new Worker("worker.js", { type: "module" });
const waiting = new Map(); // the questions that Python has not answered yet, by number
let questions = 0;
const inflated = (file) => new Response(file.body.pipeThrough(new DecompressionStream("deflate")));
let first = fetch("first.bin").then((file) => (file.ok ? inflated(file).json() : null));
document.documentElement.dataset.python = "starts";

worker.onmessage = ({ data: { number, answer, trouble } }) => {
  if (number === 0) {
    document.documentElement.dataset.python = trouble ? "fails" : "runs";
    if (trouble) waiting.forEach(({ reject }) => reject(new Error(trouble)));
    else first = null;
    return;
  }
  const { resolve, reject } = waiting.get(number);
  waiting.delete(number);
  if (trouble) reject(new Error(trouble));
  else resolve(answer);
};

export async function ask(question) {
  const known = await first;
  if (known) {
    const width = question.width < known.narrow ? known.widths[0] : known.widths[1];
    const page = known.answers[`${width} ${question.do}${question.value} ${JSON.stringify(question.state)}`];
    if (page !== undefined) return known.pages[page];
  }
  return new Promise((resolve, reject) => {
    waiting.set(++questions, { resolve, reject });
    const site = location.href.split("#")[0];
    worker.postMessage({ number: questions, question: JSON.stringify({ ...question, site }) });
  });
}
