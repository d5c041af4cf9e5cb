// Runs Python, and this library in it.
import { loadPyodide } from "./pyodide/pyodide.mjs";

async function start() {
  const fetched = ["packages/msgspec.zip", "packages/paxos.zip"].map(async (name) => (await fetch(name)).arrayBuffer());
  const python = await loadPyodide();
  const directory = python.runPython("import sysconfig; sysconfig.get_path('purelib')");
  for (const archive of await Promise.all(fetched)) python.unpackArchive(archive, "zip", { extractDir: directory });
  return python.runPython("import importlib; importlib.invalidate_caches(); from paxos.lab.play import answer; answer");
}

const answer = start();
answer.then(
  () => postMessage({ number: 0 }),
  (error) => postMessage({ number: 0, trouble: error.message }),
);
onmessage = async ({ data: { number, question } }) => {
  try {
    postMessage({ number, answer: (await answer)(question) });
  } catch (error) {
    postMessage({ number, trouble: error.message });
  }
};
