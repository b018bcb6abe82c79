// The list of volumes, with their backups and second copies.

import { get } from "./api.js";
import { h, prose, table } from "./dom.js";
import { flagged, link, service, timestamp } from "./parts.js";
import { age, bytes, duration } from "./units.js";

/**
 * @typedef {object} BackupStatus
 * @property {?string} last_at
 * @property {?string} next_at
 * @property {?string} failure
 * @property {boolean} requested
 * @property {boolean} [cancelled]
 * @property {boolean} [excluded]
 * @property {boolean} [state_failed]
 * @property {{begun_at: string}} [running]
 */

export const volumes = {
  title: "Volumes",
  load: () => get("volumes"),
  view: (all, { search }) => table(all, {
    Volume: (it) => `${it.project}/${it.name}`,
    Node: (it) => [link("nodes", it.node), it.moving_to && ` (moving to ${it.moving_to})`],
    Size: (it) => it.size > 0 && bytes(it.size),
    Data: (it) => bytes(it.used),
    Full: fullness,
    "Used by": (it) => it.used_by && service({ project: it.project, name: it.used_by }),
    Backup: (it) => backupStatus(it.backup),
    "Second copy": (it) => (it.mirror ? mirrorStatus(it.mirror) : standbyStatus(it.standby)),
  }, { search, ifEmpty: "No persistent volumes." }),
};

function fullness({ used, free, damaged }) {
  if (damaged) return flagged(true, "damaged");
  const percent = free == null ? null : Math.ceil((100 * used) / (used + free));
  return percent != null && flagged(percent >= 85, `${percent} %`);
}

/**
 * @param {BackupStatus} [backup]
 * @returns {Element}
 */
function backupStatus(backup) {
  if (!backup) return h("span", { class: "warn" }, "not configured");

  const { last_at, failure, cancelled, excluded, state_failed } = backup;
  return h("div", { class: "status" },
    cancelled && h("div", { class: "warn" }, "last attempt cancelled"),
    failure && !cancelled && failureNote("last attempt failed", failure),
    state_failed && h("div", { class: "bad" }, "cluster state or images not backed up"),
    last_at
      ? h("div", { class: !failure && "good" }, "last success ", timestamp(last_at))
      : h("div", { class: excluded ? "faint" : "warn" }, "never backed up"),
    h("div", { class: "detail" }, nextBackup(backup)));
}

/**
 * @param {BackupStatus} backup
 * @returns {Element | string}
 */
function nextBackup({ running, requested, next_at, excluded }) {
  if (running) return `in progress, started ${age(running.begun_at)}`;
  if (requested) return "queued";
  if (!next_at) return excluded ? "excluded from backups" : "no schedule";
  if (Date.parse(next_at) < Date.now()) return h("span", { class: "warn" }, `due ${age(next_at)}`);
  return `next ${age(next_at)}`;
}

/**
 * @param {{node: ?string, every_ms: number, synced_at: ?string, failure: ?string, problem: ?string}} [standby]
 * @returns {Element}
 */
function standbyStatus(standby) {
  if (!standby) return h("span", { class: "faint" }, "not configured");

  const { node, every_ms, synced_at, failure, problem } = standby;
  const cause = problem ?? failure;
  return h("div", { class: "status" },
    cause && failureNote(problem ? "not ready" : "last sync failed", cause),
    synced_at
      ? h("div", { class: !cause && "good" }, "last sync ", timestamp(synced_at))
      : h("div", { class: "warn" }, "never synced"),
    h("div", { class: "detail" }, `every ${duration(every_ms)}`, node && [" to ", link("nodes", node)]));
}

/**
 * @param {{node: ?string, in_sync: boolean, copied_percent: ?number, problem: ?string}} mirror
 * @returns {Element}
 */
function mirrorStatus({ node, in_sync, copied_percent, problem }) {
  const progress = copied_percent == null ? "being prepared" : `${copied_percent} % copied`;
  return h("div", { class: "status" },
    problem ? failureNote("not in sync", problem) : h("div", { class: in_sync ? "good" : "warn" }, in_sync ? "in sync" : progress),
    h("div", { class: "detail" }, "mirror", node && [" on ", link("nodes", node)]));
}

/**
 * @param {string} summary
 * @param {string} cause
 * @returns {Element[]}
 */
function failureNote(summary, cause) {
  return [h("div", { class: "bad" }, summary), h("div", { class: "detail value" }, prose(cause))];
}
