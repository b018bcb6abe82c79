// Calls Mill's API with the user's token. The token is kept for this tab only, and is never part of a URL.

const TOKEN = "mill-token";
// A request that takes longer marks the page as not current.
const READ_DEADLINE_MS = 10_000;

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (text) => sessionStorage.setItem(TOKEN, text),
  forget: () => sessionStorage.removeItem(TOKEN),
};

async function request(path, { headers, ...options }) {
  const authorization = `Bearer ${token.get()}`;
  const answer = await fetch(`/v1/${path}`, { ...options, headers: { ...headers, authorization } }).catch(() => {
    throw new Error(`${location.host} isn't responding.`);
  });
  if (answer.ok) return answer;
  const { message = answer.statusText, reason, hint } = await answer.json().catch(() => ({}));
  // The hint for a wrong token is one for the command line.
  const text = [[message, reason].filter(Boolean).join(": "), answer.status !== 401 && hint].filter(Boolean).join("; ");
  throw Object.assign(new Error(text), { status: answer.status });
}

export async function get(path) {
  return (await request(path, { signal: AbortSignal.timeout(READ_DEADLINE_MS) })).json();
}

export async function post(path, body = {}) {
  return (await request(path, { method: "POST", body: JSON.stringify(body) })).json();
}

// Calls `take` with the items of each piece of a stream of server-sent events. `EventSource` can't send a token.
// `position.id` is where the stream goes on when this is called again.
export async function follow(path, position, signal, take) {
  const answer = await request(path, { signal, headers: position.id ? { "last-event-id": position.id } : {} });
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const { value, done } = await reader.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    const items = [];
    for (const event of events) {
      const field = (name) => event.split("\n").find((line) => line.startsWith(`${name}:`))?.slice(name.length + 1).trim();
      position.id = field("id") ?? position.id;
      if (field("data") && !["end", "reset", "error"].includes(field("event"))) items.push(JSON.parse(field("data")));
    }
    take(items);
  }
}
