// The rollback buttons, and the rules for offering them.

import { button, confirmed } from "./parts.js";
import { age } from "./units.js";

/**
 * An entry of `/v1/history`.
 * @typedef {object} Deploy
 * @property {number} id
 * @property {string} project
 * @property {string} state
 * @property {string} started_at
 * @property {boolean} current
 * @property {{kind: string, to?: number, replicas?: number, services?: string[]}} action
 * @property {Object<string, string>} images
 * @property {{id: string, message: string}} [commit]
 */

const IN_PROGRESS = ["queued", "running", "rolling_back"];
// `/v1/history` lists no more than this: `DEPLOYS_LISTED_MAX`.
const HISTORY_MAX = 100;
const PRECONDITIONS = { keeps_data: true };
const SCOPE = "This applies to all services of the project. Data in volumes isn't rolled back.";

/**
 * Returns the button that restores the config of `deploy`, if that is a useful target.
 * @param {Deploy} deploy
 * @param {Deploy[]} history
 * @param {object} app
 * @returns {?Element}
 */
export function rollbackButton(deploy, history, app) {
  if (!isRollbackTarget(deploy, history)) return null;

  const { id, project, commit, started_at } = deploy;
  const label = `Roll back to #${id}`;
  const details = commit ? `“${commit.message}”, ${age(started_at)}` : age(started_at);
  const question = `Return ${project} to the config and images of deploy #${id} (${details})? ${SCOPE}`;
  const body = { to: id, preconditions: PRECONDITIONS };
  return button(label, `of ${project}`, confirmed(app, question, label, `projects/${project}/rollback`, body));
}

/**
 * Returns the button that does the same as `mill rollback`, unless the project has no deploy to return to.
 * @param {string} project
 * @param {Deploy[]} history
 * @param {object} app
 * @returns {?Element}
 */
export function projectRollbackButton(project, history, app) {
  const hasTarget = history.some((deploy) => deploy.project === project && isRollbackTarget(deploy, history));
  if (!hasTarget && history.length < HISTORY_MAX) return null;

  const label = "Roll back project";
  const question = `Return ${project} to its previous config and images? ${SCOPE}`;
  const body = { preconditions: PRECONDITIONS };
  return button(label, project, confirmed(app, question, label, `projects/${project}/rollback`, body));
}

/**
 * @param {Deploy} deploy
 * @param {Deploy[]} history
 * @returns {boolean}
 */
function isRollbackTarget(deploy, history) {
  const { state, images, action } = deploy;
  if (state !== "succeeded" || deploy.current || Object.keys(images).length === 0) return false;

  const isStopStartOrRestart = action.services != null || action.replicas === 0 || action.kind === "restart";
  if (isStopStartOrRestart) return false;

  const projectHistory = history.filter((it) => it.project === deploy.project);
  if (projectHistory.some((it) => IN_PROGRESS.includes(it.state))) return false;

  const current = projectHistory.find((it) => it.current);
  return !current || configOrigin(current.id, history) !== configOrigin(deploy.id, history);
}

/**
 * Follows rollbacks to the deploy that introduced a config.
 * @param {number} id
 * @param {Deploy[]} history
 * @returns {number}
 */
function configOrigin(id, history) {
  const target = history.find((it) => it.id === id)?.action.to;
  return target ? configOrigin(target, history) : id;
}
