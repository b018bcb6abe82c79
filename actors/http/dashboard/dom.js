// Builds and updates the page. Texts only ever become text nodes.

const SVG_TAGS = ["svg", "path", "rect", "title"];
const HANDLERS = ["onclick", "oninput", "onsubmit"];

export function h(tag, attributes, ...children) {
  const element = SVG_TAGS.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (value != null && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false && child !== ""));
  return element;
}

// Makes `shown` like `next`. Nodes that stay keep their focus, selection and scroll position.
// One with another `data-key` is replaced, so that a button with the focus never comes to stand for something else.
export function patch(shown, next) {
  if (shown.nodeName !== next.nodeName || shown.dataset?.key !== next.dataset?.key) return shown.replaceWith(next);
  if (shown.nodeType === Node.TEXT_NODE) {
    if (shown.data !== next.data) shown.data = next.data;
    return;
  }
  for (const { name } of [...shown.attributes]) if (!next.hasAttribute(name)) shown.removeAttribute(name);
  for (const { name, value } of next.attributes) if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  for (const name of HANDLERS) shown[name] = next[name];
  const [had, wanted] = [[...shown.childNodes], [...next.childNodes]];
  wanted.forEach((child, index) => (had[index] ? patch(had[index], child) : shown.append(child)));
  had.slice(wanted.length).forEach((child) => child.remove());
}

// Shows the words between backticks as code.
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

// `columns` maps each head to the function that makes its cell.
export function table(items, columns, { search = "", ifEmpty = "None." } = {}) {
  const cells = (item) => Object.entries(columns).map(([head, cell]) => h("td", { "data-label": head }, cell(item)));
  const rows = items.map(cells).filter((row) => matches(row.map((cell) => cell.textContent).join(" "), search));
  if (rows.length === 0) return h("p", { class: "card faint" }, items.length ? "No matching rows." : prose(ifEmpty));
  const heads = Object.keys(columns).map((head) => h("th", { scope: "col" }, head));
  return h("table", {}, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, rows.map((row) => h("tr", {}, row))));
}

export const matches = (text, search) => text.toLowerCase().includes(search.toLowerCase());

// Asks in a modal dialog. Resolves to null for no, else to the value of `field` if there is one.
export function ask(question, verb, field) {
  const dialog = document.querySelector("dialog");
  return new Promise((resolve) => {
    const onsubmit = (event) => {
      event.preventDefault();
      resolve(field?.value ?? "");
      dialog.close();
    };
    const cancel = h("button", { type: "button", autofocus: !field, onclick: () => dialog.close() }, "Cancel");
    const buttons = h("div", { class: "row" }, cancel, h("button", {}, verb));
    dialog.replaceChildren(h("form", { onsubmit }, h("p", { id: "question" }, question), field, buttons));
    dialog.onclose = () => resolve(null);
    dialog.showModal();
    field?.select();
  });
}
