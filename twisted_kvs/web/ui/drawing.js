// Elements and texts.

const $ = (id) => document.getElementById(id);

const maker = (namespace) => (tag, attributes = {}, ...children) => {
  const element = document.createElementNS(namespace, tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value !== null) element.setAttribute(name, value);
  }
  element.append(...children);
  return element;
};
const html = maker("http://www.w3.org/1999/xhtml");
const svg = maker("http://www.w3.org/2000/svg");
const note = (...children) => html("p", { class: "quiet" }, ...children);

// An alert that is set again is read aloud again, and text that is selected is lost.
function say(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

// Replaces what an element shows, if it differs; the keyboard stays where it was.
function show(element, ...children) {
  const next = element.cloneNode(false);
  next.append(...children);
  // A link that is replaced while it is pressed is not followed.
  if (next.innerHTML === element.innerHTML || element.matches(":active")) return;
  const focused = element.contains(document.activeElement) && document.activeElement;
  element.replaceChildren(...next.childNodes);
  if (!focused || focused === element) return;
  const others = [...element.querySelectorAll("a, button:enabled")];
  const same = others.find((one) => one.href === focused.href && one.value === focused.value)
    ?? others.find((one) => one.textContent === focused.textContent) ?? others[0];
  same?.focus({ preventScroll: true });
}

// Lets the links in an element move from where they were before it was drawn anew.
function glide(element, draw) {
  const places = () => [...element.querySelectorAll("a")].map((link) =>
    [link.dataset.name, link, link.getBoundingClientRect()]);
  const before = new Map(places().map(([name, , box]) => [name, box]));
  draw();
  if (matchMedia("(prefers-reduced-motion: reduce)").matches) return;
  for (const [name, link, box] of places()) {
    const [x, y] = ["x", "y"].map((axis) => (before.get(name)?.[axis] ?? box[axis]) - box[axis]);
    if (x || y) {
      link.animate({ transform: [`translate(${x}px, ${y}px)`, "none"] }, { duration: 250, easing: "ease-out" });
    }
  }
}

const clip = (text, length) => text.slice(0, 2 * length + 1).replace(new RegExp(`^(.{${length}}).+$`, "su"), "$1...");
function timeOf(timestamp) {
  const at = new Date(timestamp * 1000);
  const isToday = at.toDateString() === new Date().toDateString();
  return (isToday ? "" : `${at.toLocaleDateString("en-CA")} `) + at.toLocaleTimeString("en-GB");
}
const count = (number, noun) => `${number.toLocaleString("en")} ${number === 1 ? noun : `${noun.replace(/ry$/, "rie")}s`}`;
const span = (seconds) =>
  seconds >= 2 * 86_400 ? `${Math.round(seconds / 86_400).toLocaleString("en")}\u00a0days`
  : seconds >= 2 * 3600 ? `${Math.round(seconds / 3600)}\u00a0h`
  : seconds >= 60 ? `${Math.round(seconds / 60)}\u00a0min`
  : seconds >= 10 ? `${Math.round(seconds)}\u00a0s`
  : seconds >= 0.01 || !seconds ? `${seconds.toFixed(seconds < 1 ? 2 : 1)}\u00a0s`
  : `${(seconds * 1000).toFixed(3)}\u00a0ms`;
const listNodes = (numbers) =>
  `node${numbers.length > 1 ? "s" : ""} ${numbers.join(", ").replace(/, (\d+)$/, " and $1")}`;
const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
