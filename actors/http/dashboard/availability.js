// Shows what the failure of a node would do to each project, and what the last ones have done.

import { h } from "./dom.js";
import { age } from "./units.js";

/**
 * @typedef {{nodes: string[], reason: string, remedy: string}} Cause
 * @typedef {"survives" | "needs_command" | "stops"} Outcome
 * @typedef {{outcome: Outcome, causes: {zones: string[], reason: string, remedy: string}[]}} ZoneVerdict
 * @typedef {{project: string, outcome: Outcome, causes: Cause[], unknown: string[], zones?: ZoneVerdict}} Verdict
 * @typedef {{node: string, began_at: string, summary: string}} Incident
 */

const OUTCOMES = {
  survives: "survives the failure of any one node",
  needs_command: "needs a command if a node fails",
  stops: "stops if a node fails",
};

const ZONE_OUTCOMES = {
  survives: "It survives the loss of any one zone.",
  needs_command: "It needs a command if a zone is lost.",
  stops: "It stops if a zone is lost.",
};

/** @param {Cause} cause */
const causeItem = ({ nodes, reason, remedy }) => {
  const place = nodes.length > 0 ? `${nodes.join(", ")}: ` : "";
  return h("li", {}, place + reason, h("div", { class: "faint" }, remedy));
};

/** @param {ZoneVerdict} verdict */
const zonePart = ({ outcome, causes }) => {
  const items = causes.map((cause) => causeItem({ ...cause, nodes: cause.zones }));
  return h("div", {}, ZONE_OUTCOMES[outcome], items.length > 0 && h("ul", {}, items));
};

/** @param {Verdict} verdict */
const verdictCard = ({ project, outcome, causes, unknown, zones }) => {
  const items = [...causes.map(causeItem), ...unknown.map((it) => h("li", { class: "faint" }, `Unknown: ${it}`))];
  const list = items.length > 0 && h("ul", {}, items);
  return h("div", { class: "card" }, `${project} ${OUTCOMES[outcome]}`, list, zones !== undefined && zonePart(zones));
};

/**
 * @param {Verdict[]} verdicts
 * @returns {Element}
 */
export function availability(verdicts) {
  return h("div", {}, verdicts.length > 0 && h("h2", {}, "Availability"), verdicts.map(verdictCard));
}

/**
 * @param {Incident[]} all
 * @returns {Element}
 */
export function incidents(all) {
  const cards = all.map((it) => h("div", { class: "card" }, h("span", { class: "faint" }, age(it.began_at), ": "), it.summary));
  return h("div", {}, all.length > 0 && h("h2", {}, "Failures in the last week"), cards);
}
