// Sends a request to the server of `paxos lab`.
export async function ask(question) {
  const answer = await fetch("ask", { method: "POST", body: JSON.stringify(question) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.text();
}
