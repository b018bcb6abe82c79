// The pages. `load` fetches a page's data again and again, `stream` names lines that are followed, and `plots` what is plotted.
// `view` gets the data, and the state and functions of app.js.

import { get, post } from "./api.js";
import { ask, h, matches, prose, table } from "./dom.js";
import { SPANS_MS, plots } from "./plots.js";
import { age, bytes, clock, cores, count, duration, image, number } from "./units.js";

const STATES = {
  good: ["healthy", "ready", "done", "succeeded", "running", "completed"],
  bad: ["down", "failed", "unhealthy", "restarting"],
  warn: ["degraded", "waiting", "suspect", "draining", "joining", "lost", "rolling_back"],
};

const state = (word) => h("span", { class: Object.keys(STATES).find((tone) => STATES[tone].includes(word)) }, word.replace("_", " "));
const flagged = (isBad, text) => h("span", { class: isBad && "bad" }, text);
const link = (page, ...names) => h("a", { href: `#/${page}/${names.join("/")}` }, names.join("/"));
const service = ({ project, name }) => link("services", project, name);
const button = (label, key, onclick) => h("button", { "data-key": key, "aria-label": `${label} ${key}`, onclick }, label);
const mayDeploy = ({ role }) => role === "deployer" || role === "admin";

function confirmed(app, question, verb, path, body) {
  return async () => (await ask(question, verb)) != null && app.act(post(path, body));
}

function problem({ is_urgent, what, hint, project, service: name, deploy }) {
  return h("div", { class: `card ${is_urgent ? "urgent" : "mild"}` },
    h("p", {}, h("strong", { class: is_urgent ? "bad" : "warn" }, is_urgent ? "Urgent: " : "Warning: "), prose(what), " ",
      deploy ? h("a", { href: "#/deploys" }, "Deploys") : name && h("a", { href: `#/services/${project}/${name}` }, "Details")),
    h("p", { class: "faint" }, prose(hint)));
}

const problems = ({ problems: all, silent_nodes }, search) => [
  all.filter((it) => matches(it.what, search)).map(problem),
  all.length === 0 && h("p", { class: "card good" }, "Nothing is wrong."),
  silent_nodes.length > 0 && h("p", { class: "faint" }, `No answer from ${silent_nodes.join(", ")}: disks and volumes there aren't checked.`),
];

function load(app) {
  const choice = (span) => h("button", { "aria-pressed": String(span === app.span), onclick: () => app.set({ span }) }, duration(span));
  return [h("div", { class: "row" }, h("h2", {}, "Load"), SPANS_MS.map(choice)), app.load && plots(app.load, app.span)];
}

function log({ lines, search }) {
  // Escape sequences mean nothing to a browser.
  const plain = (text) => text.replace(/\x1b\[[0-?]*[ -/]*[@-~]/g, "");
  const shown = lines.map((line) => `${clock(line.at)} ${line.alloc} ${plain(line.text)}`).filter((line) => matches(line, search));
  return h("pre", { class: "log", tabindex: 0, "aria-label": "Output" }, h("span", {}, shown.join("\n") || "No output."));
}

const services = (all, { search }) => table(all, {
  Service: service,
  State: (it) => state(it.state),
  Healthy: (it) => (it.kind === "task" ? "task" : `${it.healthy} of ${it.wanted}`),
  Restarts: (it) => it.restarts,
  CPU: (it) => cores(it.used?.cpu),
  Memory: (it) => bytes(it.used?.memory),
  Deployed: (it) => age(it.deployed_at),
  Image: (it) => image(it.image),
}, { search, ifEmpty: "No services yet: `mill up` deploys some." });

const nodes = (all, { search }) => table(all, {
  Node: (it) => link("nodes", it.name),
  State: (it) => [state(it.state), it.leader && ", leader"],
  Address: (it) => it.advertise,
  Allocs: (it) => it.allocs,
  CPU: (it) => it.used && `${cores(it.used.cpu)} of ${cores(it.capacity.cpu)}`,
  Memory: (it) => it.used && `${bytes(it.used.memory)} of ${bytes(it.capacity.memory)}`,
  Reserved: (it) => `${cores(it.reserved.cpu)} cores, ${bytes(it.reserved.memory)}`,
  Version: (it) => it.version,
}, { search });

const allocs = (all, search) => table(all, {
  Alloc: (it) => [link("logs", it.id), it.old && " (old)"],
  Service: (it) => service(it.workload),
  Node: (it) => link("nodes", it.node),
  State: (it) => state(it.phase),
  Since: (it) => age(it.since),
  Restarts: (it) => it.restarts,
  CPU: (it) => cores(it.used?.cpu),
  Memory: (it) => bytes(it.used?.memory),
}, { search, ifEmpty: "Nothing runs." });

function reason({ what, nodes, log_tail, hint }) {
  return h("div", { class: "card mild" }, h("p", {}, prose(what)),
    nodes.map((it) => h("p", {}, `${it.node}: ${it.reason}`)),
    log_tail.length > 0 && h("pre", {}, log_tail.join("\n")),
    hint && h("p", { class: "faint" }, prose(hint)));
}

function serviceActions({ project, name, wanted }, app) {
  const [path, label] = [`projects/${project}/services/${name}`, `${project}/${name}`];
  const scale = async () => {
    const field = h("input", { type: "number", min: 0, required: true, value: wanted, "aria-labelledby": "question" });
    const replicas = await ask(`How many replicas should ${label} have?`, "Scale", field);
    if (replicas != null) app.act(post(`${path}/scale`, { replicas: Number(replicas) }));
  };
  const back = `Roll all of ${project} back to its previous config?`;
  return [
    button("Scale", label, scale),
    button("Restart", label, confirmed(app, `Replace all replicas of ${label}?`, "Restart", `${path}/restart`)),
    button("Roll back", project, confirmed(app, back, "Roll back", `projects/${project}/rollback`)),
  ];
}

function deployAction({ project, id, state, current }, app) {
  if (!mayDeploy(app.caller)) return null;
  if (state === "queued" || state === "running") {
    return button("Cancel", `#${id}`, confirmed(app, `Cancel deploy #${id} of ${project}?`, "Cancel the deploy", `deploys/${id}/cancel`));
  }
  const back = confirmed(app, `Roll all of ${project} back to the config of #${id}?`, "Roll back", `projects/${project}/rollback`, { to: id });
  return state === "succeeded" && !current && button("Roll back", `to #${id}`, back);
}

function certificate({ until, exemption, failure }) {
  if (until) return flagged(Date.parse(until) < Date.now(), `${Date.parse(until) < Date.now() ? "expired" : "expires"} ${age(until)}`);
  return exemption ? "self-signed" : flagged(failure, failure ? "the order failed" : "being ordered");
}

function fullness({ used, free, damaged }) {
  if (damaged) return flagged(true, "damaged");
  const percent = free == null ? null : Math.ceil((100 * used) / (used + free));
  return percent != null && flagged(percent >= 85, `${percent} %`);
}

const flatten = (actor, depth = 0) => [{ ...actor, depth }, ...actor.children.flatMap((child) => flatten(child, depth + 1))];

function actors([trees, all], app) {
  const restart = ({ path }) => confirmed(app, `Restart ${path} of ${trees.node}?`, "Restart", `actors/restart?node=${trees.node}`, { path });
  return [
    h("p", { class: "row" }, all.map(({ name }) => (name === trees.node ? h("strong", {}, name) : link("actors", name)))),
    trees.plane_problem && h("p", { class: "card urgent" }, `The plane doesn't answer: ${trees.plane_problem}`),
    table([trees.daemon, trees.plane].filter(Boolean).flatMap((root) => flatten(root)), {
      Actor: (it) => h("span", { class: "tree", title: JSON.stringify(it.observed) }, "  ".repeat(it.depth) + it.path.split("/").at(-1)),
      State: (it) => (it.busy_with ? flagged(true, `busy with ${it.busy_with.message}`) : state(it.status)),
      Waiting: (it) => it.mailbox_depth,
      Rate: (it) => `${number(it.rate)}/s`,
      P99: (it) => it.handled > 0 && duration(it.p99_us / 1000),
      Restarts: (it) => it.restarts,
      "": (it) => app.caller.role === "admin" && button("Restart", it.path, restart(it)),
      "Last error": (it) => it.last_error && `${it.last_error.text} (${age(it.last_error.at)})`,
    }, app),
  ];
}

const overview = {
  title: "Overview",
  plots: "load",
  load: () => get("status"),
  view: (status, app) => [
    h("div", {}, app.problems && problems(app.problems, app.search)),
    h("div", {}, load(app), h("h2", {}, count(status.nodes.length, "node")), nodes(status.nodes, app)),
  ],
};

const oneService = (project, name) => ({
  title: `${project}/${name}`,
  plots: `load?of=${project}/${name}`,
  stream: `logs?name=${project}/${name}&follow=true&n=200`,
  load: () => get(`projects/${project}/services/${name}/why`),
  view: ({ service: it, reasons, allocs: own }, app) => [
    h("div", { class: "row" },
      h("p", { class: "grow" }, state(it.state), it.kind === "service" && `, ${it.healthy} of ${it.wanted} healthy`, `, ${image(it.image)}`),
      it.kind === "service" && mayDeploy(app.caller) && serviceActions(it, app)),
    h("div", {}, h("h2", {}, "Allocs"), reasons.map(reason), allocs(own, "")),
    h("div", {}, load(app)),
    h("h2", {}, "Output"),
    log(app),
  ],
});

const deploys = {
  title: "Deploys",
  load: () => get("history"),
  view: (all, app) => table(all, {
    Deploy: (it) => `${it.project} #${it.id}`,
    What: ({ action }) => [action.kind, action.service ?? action.secret, action.replicas, action.to && `to #${action.to}`].filter((it) => it != null).join(" "),
    State: (it) => [state(it.state), it.current && " (current)"],
    Begun: (it) => age(it.started_at),
    Took: (it) => it.took_ms != null && duration(it.took_ms),
    By: (it) => it.by,
    "": (it) => deployAction(it, app),
    Details: (it) => it.reason ?? Object.values(it.images).map(image).join(", "),
  }, { search: app.search, ifEmpty: "No deploys yet." }),
};

const volumes = {
  title: "Volumes",
  load: () => get("volumes"),
  view: (all, { search }) => table(all, {
    Volume: (it) => `${it.project}/${it.name}`,
    Node: (it) => [link("nodes", it.node), it.moving_to && ` (moves to ${it.moving_to})`],
    Size: (it) => it.size > 0 && bytes(it.size),
    Data: (it) => bytes(it.used),
    Full: fullness,
    "Used by": (it) => it.used_by && service({ project: it.project, name: it.used_by }),
    Backup: ({ backup }) => (backup?.failure ? flagged(true, "failed") : backup?.last_at && age(backup.last_at)),
  }, { search, ifEmpty: "No persistent volumes." }),
};

const routes = {
  title: "Routes",
  load: () => Promise.all([get("routes"), get("ports")]),
  view: ([all, ports], { search }) => [
    table(all, {
      Route: (it) => it.host + it.path,
      Service: (it) => (it.redirect ? `to ${it.redirect}` : service(it.service)),
      Healthy: (it) => !it.redirect && flagged(it.healthy === 0, it.healthy),
      Requests: (it) => `${number(it.last_minute.requests / 60)}/s`,
      Errors: ({ last_minute: { errors, requests } }) => flagged(errors > 0, `${number((100 * errors) / (requests || 1))} %`),
      Certificate: (it) => certificate(it.certificate),
    }, { search, ifEmpty: "No routes." }),
    h("h2", {}, "Published ports"),
    table(ports, {
      Port: ({ listen: { at } }) => `${at.number}/${at.protocol}`,
      Service: (it) => service(it.service),
      Healthy: (it) => flagged(it.healthy === 0, it.healthy),
    }, { search }),
  ],
};

const events = {
  title: "Events",
  stream: "events?follow=true",
  view: (_, { lines, search }) => table(lines.toReversed(), {
    Time: (it) => h("span", { title: it.at }, clock(it.at)),
    Event: (it) => flagged(/fail|lost|unhealthy/.test(it.kind), it.kind),
    Of: (it) => it.alloc ?? ([it.project, it.service].filter(Boolean).join("/") || it.node),
    Message: (it) => it.message,
  }, { search }),
};

const oneNode = (name) => ({
  title: name,
  load: () => get("allocs"),
  view: (all, { search }) => [allocs(all.filter((it) => it.node === name), search), h("p", {}, h("a", { href: `#/actors/${name}` }, "Its actors"))],
});

// The pages of the navigation, by the first word of their address. Each takes the further words.
export const PAGES = {
  overview: () => overview,
  services: (project, name) => (name ? oneService(project, name) : { title: "Services", load: () => get("services"), view: services }),
  deploys: () => deploys,
  nodes: (name) => (name ? oneNode(name) : { title: "Nodes", load: () => get("nodes"), view: nodes }),
  volumes: () => volumes,
  routes: () => routes,
  events: () => events,
  actors: (node) => ({ title: "Actors", load: () => Promise.all([get(node ? `actors?node=${node}` : "actors"), get("nodes")]), view: actors }),
};

export const logs = (alloc) => ({ title: `Output of ${alloc}`, stream: `logs?name=${alloc}&follow=true&n=500`, view: (_, app) => log(app) });
