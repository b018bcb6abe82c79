// The links, buttons and states that several pages have.

import { post } from "./api.js";
import { ask, h } from "./dom.js";
import { age } from "./units.js";

const STATES = {
  good: ["healthy", "ready", "done", "succeeded", "running", "completed"],
  bad: ["down", "failed", "unhealthy", "restarting"],
  warn: ["degraded", "waiting", "suspect", "draining", "joining", "lost", "rolling_back"],
};

export const state = (word) => h("span", { class: Object.keys(STATES).find((tone) => STATES[tone].includes(word)) }, word.replace("_", " "));
export const flagged = (isBad, text) => h("span", { class: isBad && "bad" }, text);
export const link = (page, ...names) => h("a", { href: `#/${page}/${names.join("/")}` }, names.join("/"));
export const service = ({ project, name }) => link("services", project, name);
export const button = (label, key, onclick) => h("button", { "data-key": `${label} ${key}`, "aria-label": `${label} ${key}`, onclick }, label);
export const mayDeploy = ({ role }) => role === "deployer" || role === "admin";

/**
 * Shows the age of a time, with the date and time as its tooltip.
 * @param {string} time In RFC 3339 format.
 * @returns {Element}
 */
export function timestamp(time) {
  return h("time", { datetime: time, title: new Date(time).toLocaleString() }, age(time));
}

export function confirmed(app, question, verb, path, body) {
  return async () => (await ask(question, verb)) != null && app.act(post(path, body));
}
