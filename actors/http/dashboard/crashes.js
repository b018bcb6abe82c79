// Finds and describes a service's last crash.

/** @typedef {{at: string, alloc: string, node: string, cause: string}} Crash */

const CRASH_EVENTS = ["alloc_waiting", "alloc_failed"];

/**
 * Needs both sources: stopping an alloc overwrites its last failure, and the cluster keeps only recent events.
 * @param {{id: string, node: string, last_end: ?{at: string, failure: ?object}}[]} allocs
 * @param {import("./summary.js").ServiceEvent[]} events Oldest first.
 * @returns {Crash | undefined}
 */
export function lastCrash(allocs, events) {
  const crashes = allocs
    .filter(({ last_end }) => last_end?.failure)
    .map(({ id, node, last_end }) => ({ at: last_end.at, alloc: id, node, cause: describeFailure(last_end.failure) }));

  const event = events.findLast(({ kind }) => CRASH_EVENTS.includes(kind));
  if (event && !crashes.some(({ alloc }) => alloc === event.alloc)) {
    crashes.push({ at: event.at, alloc: event.alloc, node: event.node, cause: `“${event.message}”` });
  }

  return crashes.sort((a, b) => Date.parse(a.at) - Date.parse(b.at)).at(-1);
}

/**
 * @param {{kind: string} & Object<string, any>} failure
 * @returns {string}
 */
function describeFailure(failure) {
  switch (failure.kind) {
    case "exited":
      return `exited with code ${failure.code}`;
    case "signalled":
      return `killed by signal ${failure.signal}`;
    case "unhealthy":
      return `health check failed: ${failure.last}`;
    case "port_taken":
      return `port ${failure.port} is in use by ${failure.holder}`;
    case "no_such_command":
      return `can't run the command ${failure.command}`;
    default:
      return [failure.kind.replaceAll("_", " "), failure.detail ?? failure.user].filter(Boolean).join(": ");
  }
}
