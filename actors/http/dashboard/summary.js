// Loads and shows the summary of a service: its addresses, deploys, commit and last crash.

import { addressList } from "./addresses.js";
import { get } from "./api.js";
import { lastCrash } from "./crashes.js";
import { revision } from "./deploys.js";
import { h } from "./dom.js";
import { link, timestamp } from "./parts.js";
import { image } from "./units.js";

/**
 * @typedef {{at: string, kind: string, message: string, alloc?: string, node?: string, deploy?: number}} ServiceEvent
 *
 * @typedef {object} ServiceData
 * @property {object} service
 * @property {object[]} allocs
 * @property {object[]} reasons
 * @property {import("./rollback.js").Deploy[]} history
 * @property {ServiceEvent[]} events
 */

// A deploy that leaves the service unchanged has none of these.
const ROLLOUT_EVENTS = ["service_rolling", "service_done", "service_rolled_back"];
// As many as the cluster keeps.
const EVENTS_MAX = 1000;

/**
 * Returns the function that loads a service's page. Each call fetches only the events since the last one.
 * @param {string} project
 * @param {string} name
 * @returns {() => Promise<ServiceData>}
 */
export function serviceLoader(project, name) {
  let events = [];
  let lastEventId = 0;

  return async () => {
    const [why, history, newEvents] = await Promise.all([
      get(`projects/${project}/services/${name}/why`),
      get("history"),
      get(`events?since_id=${lastEventId}`),
    ]);

    const ownEvents = newEvents.filter((it) => it.project === project && it.service === name);
    events = [...events, ...ownEvents].slice(-EVENTS_MAX);
    lastEventId = newEvents.at(-1)?.id ?? lastEventId;

    return { ...why, history, events };
  };
}

/**
 * @param {ServiceData} data
 * @returns {Element}
 */
export function serviceSummary({ service, allocs, history, events }) {
  const addresses = service.urls ?? [];
  const deploy = history.find((it) => it.id === service.deploy);
  const crash = lastCrash(allocs, events);

  return h("dl", { class: "card" },
    service.kind === "service" && field("Address",
      addresses.length > 0 ? addressList(addresses) : h("div", { class: "faint" }, "no route or published port"),
      service.address && h("div", { class: "detail" }, `${service.address} (internal)`)),
    field("Deploy", deploy ? h("a", { href: `#/deploys/${deploy.id}` }, `#${deploy.id}`) : `#${service.deploy}`, ", ", timestamp(service.deployed_at)),
    field("Commit", revision(service.commit) ?? h("span", { class: "faint" }, "none recorded")),
    field("Image", image(service.image)),
    field("Last crash", crash ? crashNote(crash) : h("span", { class: "faint" }, "none recorded")));
}

/**
 * Returns a mark for each deploy that changed the service, at the start of its rollout.
 * @param {ServiceData} data
 * @returns {import("./plots.js").DeployMark[]} Oldest first.
 */
export function deployMarks({ service, events }) {
  const starts = new Map();
  for (const { kind, deploy, at } of events) {
    if (ROLLOUT_EVENTS.includes(kind) && !starts.has(deploy)) starts.set(deploy, at);
  }
  if (!starts.has(service.deploy)) starts.set(service.deploy, service.deployed_at);

  return [...starts].map(([id, at]) => ({ id, at: Date.parse(at) })).sort((a, b) => a.at - b.at);
}

/**
 * @param {import("./crashes.js").Crash} crash
 * @returns {Element[]}
 */
function crashNote({ at, alloc, node, cause }) {
  return [
    h("div", { class: "warn" }, timestamp(at), `: ${cause}`),
    h("div", { class: "detail" }, link("logs", alloc), node && ` on ${node}`),
  ];
}

/**
 * @param {string} name
 * @param {...*} content
 * @returns {Element[]}
 */
function field(name, ...content) {
  return [h("dt", {}, name), h("dd", {}, content)];
}
