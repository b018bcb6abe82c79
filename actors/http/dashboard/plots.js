// Draws the answer of `/v1/load`.

import { h } from "./dom.js";
import { bytes, clock, cores, duration, number, quantile } from "./units.js";

/** @typedef {{id: number, at: number}} DeployMark `at` is in milliseconds since the epoch. */

export const SPANS_MS = [15 * 60_000, 3_600_000, 4 * 3_600_000];

export function plots(load, longest, allMarks) {
  if (load.points.length === 0) return h("p", { class: "card faint" }, "No metrics yet. The first data points appear within a minute.");
  const perSecond = (count) => (count * 1000) / load.step_ms;
  const series = [
    ["CPU", (point) => point.cpu, (value) => `${cores(value)} cores`],
    ["Memory", (point) => point.memory, bytes],
    ["Requests", (point) => perSecond(point.traffic.requests), (value) => `${number(value)}/s`],
    ["Errors (5xx)", (point) => perSecond(point.traffic.errors), (value) => `${number(value)}/s`],
    ["Latency (p99)", (point) => quantile(0.99, point.traffic, load.classes_ms), duration],
  ];
  // The browser's clock may be behind the cluster's.
  const end = Math.max(Date.now(), Date.parse(load.points.at(-1).at));
  const points = load.points.filter((point) => Date.parse(point.at) >= end - longest);
  // A short history fills the width too, in whole minutes.
  const span = Math.min(longest, 60_000 * Math.ceil((end - Date.parse(load.points[0].at) + 1) / 60_000));
  const marks = allMarks.filter(({ at }) => at >= end - span && at <= end);
  const figure = ([name, read, format]) => {
    const values = points.map((point) => ({ at: Date.parse(point.at), value: read(point) })).filter(({ value }) => value != null);
    return plot(name, values, format, { end, span, step: load.step_ms, marks });
  };
  return [h("div", { class: "plots" }, series.map(figure)), marks.length > 0 && markLegend(marks)];
}

function plot(name, values, format, { end, span, step, marks }) {
  const peak = Math.max(0, ...values.map(({ value }) => value));
  const x = (at) => (100 * (at - end + span)) / span;
  const xy = ({ at, value }) => `${x(at).toFixed(2)} ${(100 - (92 * value) / (peak || 1)).toFixed(2)}`;
  // A gap in the measurements is a gap in the curve.
  const runs = [];
  values.forEach((point, index) => (point.at - values[index - 1]?.at <= step ? runs.at(-1).push(point) : runs.push([point])));
  const curve = runs.map((run) => `M${run.map(xy).join("L")}h0`).join("");
  const area = runs.map((run) => `M${x(run[0].at)} 100L${run.map(xy).join("L")}V100z`).join("");
  const width = (100 * step) / span;
  const tip = ({ at, value }) => h("rect", { x: x(at) - width / 2, width, height: 100 }, h("title", {}, `${clock(at)}: ${format(value)}`));
  const latest = values.at(-1)?.at >= end - 3 * step ? format(values.at(-1).value) : "–";
  const label = `${name} over ${duration(span)}: now ${latest}, at most ${format(peak)}`;
  return h("figure", {},
    h("figcaption", {}, name, h("strong", {}, latest)),
    h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label },
      h("path", { class: "area", d: area }), h("path", { class: "curve", d: curve }), values.map(tip),
      marks.map((mark) => markLine(mark, x(mark.at)))),
    h("div", { class: "axis" }, h("span", {}, `${duration(span)} ago`), h("span", {}, `peak ${format(peak)}`)));
}

/**
 * @param {DeployMark} mark
 * @param {number} x Percent of the plot's width.
 * @returns {Element}
 */
function markLine({ id, at }, x) {
  return h("path", { class: "mark", d: `M${x.toFixed(2)} 0V100` }, h("title", {}, `Deploy #${id} at ${clock(at)}`));
}

/**
 * Names the marks in text, since tooltips need a mouse.
 * @param {DeployMark[]} marks
 * @returns {Element}
 */
function markLegend(marks) {
  const entry = ({ id, at }, index) => [index > 0 && ", ", h("a", { href: `#/deploys/${id}` }, `#${id}`), ` at ${clock(at)}`];
  return h("p", { class: "detail" }, "Dashed lines mark deploys: ", marks.map(entry));
}
