// Describes elements, and updates the document to match. Strings only ever become text nodes or attribute values.
//
// Elements are updated in place, so a refresh keeps the focus, the selection and the scroll position.

const SVG = "http://www.w3.org/2000/svg";

/** A class, so that no JSON from the API can pass for an element. */
class Description {
  constructor(tag, props, children) {
    Object.assign(this, { tag, props, children });
  }
}

/** The description that each element was last updated from. */
const shown = new WeakMap();

/**
 * Describes an element: `h("a.button", { href }, "Text")`. The properties are optional. They are attributes, except for
 * `on…` handlers, `value`, `style` (an object), and `key`, which identifies an element whose position can change.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const props = children[0]?.constructor === Object ? children.shift() : {};
  const names = [...classes, props.class].filter(Boolean).join(" ");
  return new Description(tag || "div", { ...props, class: names || null }, children);
}

/** Updates the children of `parent`. Arrays are flattened; `null`, `undefined`, `false` and `""` show nothing. */
export function render(parent, ...children) {
  const wanted = children.flat(Infinity).filter((child) => child || child === 0);
  const unused = Map.groupBy(parent.childNodes, (node) => identity(shown.get(node)));
  const nodes = wanted.map((child) => unused.get(identity(child))?.shift() ?? create(parent, child));
  for (const node of [...unused.values()].flat()) node.remove();
  nodes.forEach((node, index) => {
    update(node, wanted[index]);
    const present = parent.childNodes[index] ?? null;
    if (node !== present) parent.insertBefore(node, present);
  });
}

const identity = (child) => (child instanceof Description ? `${child.tag} ${child.props.key}` : "text");

function create(parent, child) {
  if (!(child instanceof Description)) return new Text();
  return document.createElementNS(child.tag === "svg" ? SVG : parent.namespaceURI, child.tag);
}

function update(node, child) {
  if (node instanceof Text) {
    if (node.data !== String(child)) node.data = child;
    return;
  }
  const before = shown.get(node)?.props ?? {};
  for (const name in { ...before, ...child.props }) {
    if (name !== "key" && child.props[name] !== before[name]) set(node, name, child.props[name]);
  }
  shown.set(node, child);
  render(node, child.children);
}

function set(element, name, value) {
  if (name.startsWith("on") || name === "value") {
    element[name] = value ?? null;
  } else if (name === "style") {
    // The content security policy forbids the attribute, but not the object.
    element.style.cssText = "";
    Object.assign(element.style, value);
  } else if (value == null || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value);
  }
}

/** Asks `main.js` to draw the page again. */
export const redraw = () => dispatchEvent(new Event("redraw"));
