// The list of deploys, and the page of one.

import { get } from "./api.js";
import { h, table } from "./dom.js";
import { button, confirmed, mayDeploy, state } from "./parts.js";
import { rollbackButton } from "./rollback.js";
import { age, duration, image } from "./units.js";

const shortId = ({ id, is_dirty }) => id.slice(0, 7) + (is_dirty ? "-dirty" : "");

export const revision = (commit) => commit && [h("code", { title: commit.id }, shortId(commit)), ` ${commit.message}`];

function describe({ kind, service, services, secret, replicas, to }) {
  if (services) {
    const stopOrStart = replicas === 0 ? "stop" : "start";
    return `${kind === "scale" ? stopOrStart : kind} ${services.join(", ")}`;
  }
  return [kind, service ?? secret, replicas, to && `to #${to}`].filter((it) => it != null).join(" ");
}

function actions(deploy, history, app) {
  const { project, id, state, trials } = deploy;
  if (!mayDeploy(app.caller)) return null;
  if (state === "queued" || state === "running") {
    const question = trials?.[0].is_canary ? `Promote the canaries of deploy #${id} of ${project}?` : `End the watch period of deploy #${id} of ${project}?`;
    return [
      trials && [button("Promote", `#${id}`, confirmed(app, question, "Promote", `deploys/${id}/promote`)), " "],
      button("Cancel", `deploy #${id}`, confirmed(app, `Cancel deploy #${id} of ${project}?`, "Cancel the deploy", `deploys/${id}/cancel`)),
    ];
  }
  return rollbackButton(deploy, history, app);
}

export const deploys = {
  title: "Deploys",
  load: () => get("history"),
  view: (all, app) => table(all, {
    Deploy: (it) => h("a", { href: `#/deploys/${it.id}` }, `${it.project} #${it.id}`),
    Action: (it) => describe(it.action),
    State: (it) => [state(it.state), it.current && " (current)"],
    Started: (it) => age(it.started_at),
    Duration: (it) => it.took_ms != null && duration(it.took_ms),
    By: (it) => it.by,
    "": (it) => actions(it, all, app),
    Details: (it) => [h("div", {}, revision(it.commit)), it.reason ?? (!it.commit && Object.values(it.images).map(image).join(", "))],
  }, { search: app.search, ifEmpty: "No deploys yet." }),
};

function commitCard(commit, previous) {
  const before = previous && previous.id !== commit.id && `. Previous commit: ${shortId(previous)}`;
  return h("div", { class: "card" }, h("p", {}, revision(commit)), h("p", { class: "faint" }, `By ${commit.author}`, before));
}

function trialCard({ service, is_canary, until }) {
  const subject = is_canary ? `The canaries of ${service} are serving traffic` : `The new replicas of ${service} are being monitored`;
  return h("p", { class: "card mild" }, `${subject}. `, until ? `This phase ends ${age(until)}.` : "The deploy is waiting for promotion.");
}

export const oneDeploy = (id) => ({
  title: `Deploy #${id}`,
  load: () => Promise.all([get(`deploys/${id}/diff`), get(`deploys/${id}`), get("history")]),
  view: ([{ deploy: it, previous_commit, changes }, { services }, history], app) => [
    h("div", { class: "row" },
      h("p", { class: "grow" }, `${it.project}: ${describe(it.action)}`, it.by && ` by ${it.by}`, `, ${age(it.started_at)}, `, state(it.state), it.current && " (current)"),
      actions(it, history, app)),
    h("div", {}, it.commit && commitCard(it.commit, previous_commit), it.reason && h("p", { class: "card urgent" }, it.reason), it.trials?.map(trialCard)),
    h("h2", {}, "Changes"),
    table(changes.flatMap(({ name, kind, fields }) => fields.map((field) => ({ name, kind, ...field }))), {
      Service: (row) => [row.name, row.kind !== "changed" && ` (${row.kind})`],
      Field: (row) => row.field,
      Before: (row) => h("code", { class: "value" }, row.from),
      After: (row) => h("code", { class: "value" }, row.to),
    }, { search: app.search, ifEmpty: "The config is unchanged." }),
    h("h2", {}, "Steps"),
    table(services, {
      Service: (step) => h("a", { href: `#/services/${it.project}/${step.name}` }, step.name),
      State: (step) => state(step.outcome.kind),
      Reason: ({ outcome }) => outcome.reason ?? outcome.because,
    }),
  ],
});
