// The controls of pages. Each shows a parameter of the address, and changes it.

import * as address from "./address.js";
import { h } from "./dom.js";

/** Changes the address, and has main.js draw the page again. With `reload`, its data is loaded even for the same query. */
export function change(parameters, { reload = false } = {}) {
  address.set(parameters);
  dispatchEvent(new CustomEvent("statechange", { detail: { reload } }));
}

const save = ({ target }) => change({ [target.name]: target.value });

/** A text field. With `waits`, a text counts only after Enter or when the focus leaves. */
export const searchControl = (name, label, { placeholder = label, waits = false } = {}) =>
  h("input", {
    id: name, name, type: "search", "aria-label": label, placeholder, value: address.get(name), autocomplete: "off", spellcheck: "false",
    on: waits ? { change: save, search: save } : { input: save },
  });

/** @param choices The texts by value, as an object or a Map. The first is the default. */
export function selectControl(name, label, choices) {
  const entries = choices instanceof Map ? [...choices] : Object.entries(choices);
  return h("select", { id: name, name, "aria-label": label, on: { change: save } },
    entries.map(([value, text]) => h("option", { "data-key": value, value, selected: value === address.get(name) }, text)));
}

export const periodControl = () => selectControl("period", "Period", new Map(Object.entries(address.PERIODS).map(([name, { text }]) => [name, text])));

/** Details that the reader opens and closes. The first child is their summary. */
export function disclosure(key, isOpenAtFirst, ...children) {
  const name = `open.${key}`;
  const isOpen = () => (address.get(name) ? address.get(name) === "1" : isOpenAtFirst);
  function click(event) {
    if (!event.target.closest("summary")) return;
    event.preventDefault();
    change({ [name]: isOpen() ? "0" : "1" });
  }
  return h("details", { "data-key": key, open: isOpen(), on: { click } }, children);
}

export const field = (label, control) => h("div.field", {}, h("label", { for: control.id }, label), control);

/** Whether the form of the page has changed since it was submitted. It has no result then. */
export const isEditing = () => Boolean(address.get("editing"));

/** A form whose result is loaded when it is submitted. `saveControl` stores the value of a control that has changed. */
export function requestForm({ style, saveControl, onSubmit }, ...children) {
  let saved;
  async function input({ target }) {
    address.set({ editing: "1" });
    saved = saveControl(target);
    await saved;
    change({});
  }
  async function submit(event) {
    event.preventDefault();
    await saved;
    onSubmit?.();
    change({ editing: "" }, { reload: true });
  }
  return h(`form.card.${style}`, { on: { input, submit } }, children);
}
