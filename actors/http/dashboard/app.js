// Signs the user in, chooses the page by the address, and keeps it current.

import { follow, get, token } from "./api.js";
import { h, patch, prose } from "./dom.js";
import { PAGES, logs } from "./pages.js";
import { SPANS_MS } from "./plots.js";
import { count } from "./units.js";

const REFRESH_MS = 2000;
// The nodes add a point every 30 s.
const PLOTS_REFRESH_MS = 15_000;
// A flood of output is drawn no more often.
const FRAME_MS = 200;
const LINES_MAX = 1000;

const app = {
  caller: null,
  span: SPANS_MS[0],
  set(change) {
    Object.assign(app, change);
    draw();
  },
  // Shows the result of a change.
  async act(request) {
    app.set({ notice: { text: "Sending the request…" } });
    const done = ({ id, project }) => ({ text: id ? `Deploy #${id} of ${project} was submitted.` : "Done." });
    app.set({ notice: await request.then(done, (error) => ({ text: error.message, isBad: true })) });
  },
};

// Ends the requests of the page that is shown.
let shown = new AbortController();

function open() {
  shown.abort();
  const { signal } = (shown = new AbortController());
  // Only names pass, since they become parts of requests.
  const [tab, ...names] = location.hash.slice(2).split("/").map((word) => word.replace(/[^a-z0-9-]/g, ""));
  const page = tab === "logs" ? logs(...names) : (Object.hasOwn(PAGES, tab) ? PAGES[tab] : PAGES.overview)(...names);
  app.set({ page, tab: tab || "overview", data: null, load: null, lines: [], search: "", troubles: {}, notice: null });
  document.querySelector("main").focus({ preventScroll: true });
  repeat("problems", () => get("problems"), REFRESH_MS, signal);
  if (page.load) repeat("data", page.load, REFRESH_MS, signal);
  if (page.plots) repeat("load", () => get(page.plots), PLOTS_REFRESH_MS, signal);
  const position = {};
  const take = (items) => {
    app.lines = [...app.lines, ...items].slice(-LINES_MAX);
    delete app.troubles.stream;
    app.frame ??= setTimeout(() => app.set({ frame: null }), FRAME_MS);
  };
  if (page.stream) repeat("stream", () => follow(page.stream, position, signal, take), REFRESH_MS, signal);
}

// Keeps `app[name]` current, with one request at a time. After a failure the old value stays, and the page says so.
async function repeat(name, fetch, pause, signal) {
  while (!signal.aborted) {
    const [value, error] = await fetch().then((value) => [value], (error) => [app[name], error]);
    if (signal.aborted) return;
    // More requests with a revoked token would lock this address out.
    if (error?.status === 401) return signOut(error.message);
    app.set({ [name]: value, troubles: { ...app.troubles, [name]: error?.message } });
    await new Promise((resolve) => setTimeout(resolve, error ? REFRESH_MS : pause));
    if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

async function signIn() {
  try {
    app.caller = await get("whoami");
    open();
  } catch (error) {
    if (error.status === 401 || error.status === 403) signOut(error.message);
    else app.set({ refusal: `${error.message} Reload the page to try again.` });
  }
}

function signOut(refusal) {
  shown.abort();
  token.forget();
  app.set({ caller: null, problems: null, refusal });
  document.querySelector("#token").focus();
}

function login() {
  const onsubmit = (event) => {
    event.preventDefault();
    const text = event.target.token.value.trim();
    if (!/^[!-~]+$/.test(text)) return signOut("Invalid token: it contains spaces or non-ASCII characters.");
    token.set(text);
    signIn();
  };
  return h("form", { class: "login card", onsubmit },
    h("h1", {}, "Mill"),
    h("label", { for: "token" }, "Token"),
    h("input", { id: "token", type: "password", required: true, autocomplete: "current-password" }),
    h("p", { class: "faint" }, prose("Run `mill ui` to sign in automatically, or create a read-only token with `mill token create --role viewer`. The token is stored until you close this tab.")),
    h("button", {}, "Sign in"),
    h("p", { class: "bad", role: "alert" }, app.refusal));
}

function health() {
  const all = app.problems?.problems;
  if (app.troubles.problems || !all) return ["faint", "Status unknown"];
  const urgent = all.filter((it) => it.is_urgent).length;
  if (all.length === 0) return ["good", "No problems"];
  return urgent ? ["bad", `${count(all.length, "problem")}, ${urgent} urgent`] : ["warn", count(all.length, "problem")];
}

function frame() {
  const { caller, page, notice } = app;
  const [tone, summary] = health();
  document.title = `${summary} · ${page.title} · Mill`;
  const tab = (name) => h("a", { href: `#/${name}`, "aria-current": name === app.tab && "page" }, name[0].toUpperCase() + name.slice(1));
  const trouble = Object.values(app.troubles).find(Boolean);
  const oninput = (event) => app.set({ search: event.target.value });
  return [
    h("header", {},
      h("div", { class: "row" },
        h("strong", {}, "Mill"), h("a", { href: "#/overview", class: `${tone} grow` }, summary),
        h("span", { class: "faint" }, `${caller.name} (${caller.role}) at ${caller.node}`),
        h("button", { onclick: () => signOut() }, "Sign out")),
      h("nav", {}, Object.keys(PAGES).map(tab))),
    h("p", { class: "banner bad", role: "alert" }, trouble && prose(`Failed to refresh: ${trouble}`)),
    h("p", { class: `banner ${notice?.isBad ? "bad" : ""}`, role: "status" }, notice && prose(notice.text)),
    h("main", { tabindex: -1, "data-key": location.hash },
      h("div", { class: "row" },
        h("h1", {}, page.title),
        h("input", { type: "search", placeholder: "Search (/)", "aria-label": "Search", oninput })),
      page.load && !app.data ? !trouble && h("p", { class: "faint" }, "Loading…") : page.view(app.data, app)),
  ];
}

function draw() {
  if (!app.caller) document.title = "Mill";
  patch(document.querySelector("#app"), h("div", { id: "app" }, app.caller ? frame() : login()));
}

addEventListener("hashchange", () => app.caller && open());
addEventListener("keydown", (event) => {
  if (!app.caller || event.ctrlKey || event.altKey || event.metaKey || event.target.closest("input, dialog")) return;
  const tab = Object.keys(PAGES)[event.key - 1];
  if (tab) location.hash = `#/${tab}`;
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector("[type=search]").focus();
  }
});
if (token.get()) signIn();
else signOut();
