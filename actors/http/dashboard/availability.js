// Shows what the failure of a node would do to each project.

import { h } from "./dom.js";

/**
 * @typedef {{nodes: string[], reason: string, remedy: string}} Cause
 * @typedef {{project: string, outcome: "survives" | "needs_command" | "stops", causes: Cause[], unknown: string[]}} Verdict
 */

const OUTCOMES = {
  survives: "survives the failure of any one node",
  needs_command: "needs a command if a node fails",
  stops: "stops if a node fails",
};

/** @param {Cause} cause */
const causeItem = ({ nodes, reason, remedy }) => {
  const place = nodes.length > 0 ? `${nodes.join(", ")}: ` : "";
  return h("li", {}, place + reason, h("div", { class: "faint" }, remedy));
};

/** @param {Verdict} verdict */
const verdictCard = ({ project, outcome, causes, unknown }) => {
  const items = [...causes.map(causeItem), ...unknown.map((it) => h("li", { class: "faint" }, `Unknown: ${it}`))];
  return h("div", { class: "card" }, `${project} ${OUTCOMES[outcome]}`, items.length > 0 && h("ul", {}, items));
};

/**
 * @param {Verdict[]} verdicts
 * @returns {Element}
 */
export function availability(verdicts) {
  return h("div", {}, verdicts.length > 0 && h("h2", {}, "Availability"), verdicts.map(verdictCard));
}
