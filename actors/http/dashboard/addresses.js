// Sorts and shows the addresses of a project, as `/v1/projects` lists them.

import { h } from "./dom.js";

// The address of a published port has a port number. That of a route has none.
const PUBLISHED_PORT = /^(?:https?:\/\/)?(?:[\d.]+|\[[^\]]+\]):(\d+)/;
const LOOPBACK = /^(?:https?:\/\/)?(?:127\.[\d.]+|\[::1\]):/;
const IP_ORIGIN = /^http:\/\/(?:[\d.]+|\[[^\]]+\])(?=\/|$)/;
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
 * Selects a service's addresses from those of its project. Only the project's list has the schemes and a node's public address.
 * @param {string[]} addresses
 * @param {string[]} routes The service's routes, each as host and path.
 * @param {{number: number, protocol: string}[]} ports The service's published ports.
 * @returns {string[]}
 */
export function serviceAddresses(addresses, routes, ports) {
  const targets = routes.map((route) => route.replace(/\/+$/, ""));
  return addresses.filter((address) => {
    const number = address.match(PUBLISHED_PORT)?.[1];
    if (number) {
      const protocol = address.endsWith("/udp") ? "udp" : "tcp";
      return ports.some((port) => port.number === Number(number) && port.protocol === protocol);
    }

    // A route for the host `*` is listed with a node's IP address.
    return targets.includes(address.replace(/^https?:\/\//, "")) || targets.includes(address.replace(IP_ORIGIN, "*"));
  });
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
