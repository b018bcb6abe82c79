// Sorts and shows the addresses of a project or a service.

import { h } from "./dom.js";

// The address of a published port has a port number. That of a route has none.
const PUBLISHED_PORT = /^(?:https?:\/\/)?(?:[\d.]+|\[[^\]]+\]):(\d+)/;
const LOOPBACK = /^(?:https?:\/\/)?(?:127\.[\d.]+|\[::1\]):/;
// A wildcard host can't be opened.
const WEB_URL = /^https?:\/\/[^*]+$/;

/**
 * Lists routes first, then published ports, then ports that are open only on a node's loopback interface.
 * @param {string[]} addresses
 * @returns {Element[]}
 */
export function addressList(addresses) {
  return [...new Set(addresses)].sort((a, b) => rank(a) - rank(b)).map(addressLine);
}

/**
 * @param {string} address
 * @returns {number} The lowest rank is listed first.
 */
function rank(address) {
  if (LOOPBACK.test(address)) return 4;
  if (PUBLISHED_PORT.test(address)) return WEB_URL.test(address) ? 2 : 3;
  return WEB_URL.test(address) ? 0 : 1;
}

/**
 * @param {string} address
 * @returns {Element}
 */
function addressLine(address) {
  // A link to a loopback address would lead to the browser's machine, not to the node.
  if (LOOPBACK.test(address)) return h("div", { class: "detail" }, `${address} (internal)`);
  if (!WEB_URL.test(address)) return h("div", { class: "faint" }, address);
  return h("div", {}, h("a", { href: address, target: "_blank", rel: "noreferrer" }, address));
}
