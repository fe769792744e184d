// The parts of which pages consist. Data only ever becomes text nodes, never HTML.

import { html, useEffect, useId, useLayoutEffect, useRef, useState } from "./html.js";
import { events, useAction } from "./api.js";
import { tokens } from "./extjson.js";
import { count, sentence } from "./format.js";
import { link, setParameters } from "./route.js";

/** Rows of a page of a list, as in the server's `listing.rs`. */
const ROWS = 25;
/** Pieces of text above which a document is shown without colours. */
const COLOURED_MAX = 5000;
const CONFIRMATION_MS = 4000;

/** The heading of a page with its actions. It also names the browser's tab. */
export function Title({ text, parent, children }) {
  useEffect(() => void (document.title = `${text} · Millpond`), [text]);
  return html`<header class="title">
    <div>
      ${parent && html`<a href=${link([parent.toLowerCase().split(" ").at(-1)])}>${parent}</a>`}
      <h1 tabindex="-1">${text}</h1>
    </div>
    <div class="actions">${children}</div>
  </header>`;
}

export function Section({ title, actions, children }) {
  return html`<section>
    <header class="title">
      <h2>${title}</h2>
      <div class="actions">${actions}</div>
    </header>
    ${children}
  </section>`;
}

/** Links to the parts of a page. `tabs` maps the end of each path to its label. */
export function Tabs({ path, tabs, selected }) {
  const tab = ([name, label]) =>
    html`<a href=${link([...path, name])} aria-current=${name === selected ? "page" : undefined}
      >${label}</a
    >`;
  return html`<nav class="tabs" aria-label="Parts of this page">
    ${Object.entries(tabs).map(tab)}
  </nav>`;
}

/** A message. `tone` is `good`, `warn`, `bad` or none. */
export const Notice = ({ tone = "", children }) =>
  html`<p class="notice ${tone}" role="status">${children}</p>`;
export const Badge = ({ tone = "", children }) =>
  html`<span class="badge ${tone}">${children}</span>`;

export function Failure({ error }) {
  if (!error) return null;
  return html`<p class="notice bad" role="alert">
    ${sentence(error.message)} ${error.hint && sentence(error.hint)}
  </p>`;
}

/** Shows the state of `useData`: its error, and `children(data)` once there is data. */
export function Loaded({ state: { data, error }, children }) {
  if (!data && !error) return html`<p class="muted loading" role="status">Loading…</p>`;
  return html`<${Failure} error=${error} />${data && children(data)}`;
}

/** Figures with their labels, from an object. */
export function Facts({ of }) {
  const fact = ([label, value]) =>
    html`<div>
      <dt>${label}</dt>
      <dd>${value}</dd>
    </div>`;
  return html`<dl class="facts">${Object.entries(of).map(fact)}</dl>`;
}

/** The position in a list, with buttons to the previous and the next page. */
export function Pager({
  page,
  shown,
  total,
  size = ROWS,
  hasMore = (page + 1) * size < total,
  onPage,
}) {
  if (page === 0 && !hasMore) return null;
  const range = shown ? `${count(page * size + 1)}–${count(page * size + shown)}` : "0";
  return html`<nav class="pager" aria-label="Pages">
    <span role="status">${range}${total !== undefined && ` of ${count(total)}`}</span>
    <button type="button" disabled=${page === 0} onClick=${() => onPage(page - 1)}>Previous</button>
    <button type="button" disabled=${!hasMore} onClick=${() => onPage(page + 1)}>Next</button>
  </nav>`;
}

/**
 * A table. Each column is `[heading, cell(row), class]`. It pages through its rows, unless it is
 * given the `page` of a longer list and the `total`, or `isWhole`. `detail(row)` follows a row.
 */
export function Table({ label, columns, rows, empty, page, total, isWhole, detail, keyOf }) {
  const [ownPage, setOwnPage] = useState(0);
  const isOwn = total === undefined && !isWhole;
  const number = isOwn ? Math.min(ownPage, Math.floor(Math.max(rows.length - 1, 0) / ROWS)) : page;
  const shown = isOwn ? rows.slice(number * ROWS, (number + 1) * ROWS) : rows;
  if (!rows.length && !page) return html`<p class="empty">${empty}</p>`;
  const row = (item) => {
    const [key, more] = [keyOf?.(item), detail?.(item)];
    return html`<tbody key=${key}>
      <tr>
        ${columns.map(([heading, cell, kind]) => html`<td class=${kind} data-label=${heading}>${cell(item)}</td>`)}
      </tr>
      ${
        more &&
        html`<tr class="detail">
          <td colspan=${columns.length}>${more}</td>
        </tr>`
      }
    </tbody>`;
  };
  const onPage = isOwn ? setOwnPage : (next) => setParameters({ page: next });
  return html`<div class="table" role="group" aria-label=${label} tabindex="0">
      <table aria-label=${label}>
        <thead>
          <tr>
            ${columns.map(([heading, , kind]) => html`<th scope="col" class=${kind}>${heading}</th>`)}
          </tr>
        </thead>
        ${shown.map(row)}
      </table>
    </div>
    ${!isWhole && html`<${Pager} page=${number} shown=${shown.length} total=${total ?? rows.length} onPage=${onPage} />`}`;
}

/** Returns the filter and the page that the parameters of a list select. */
export const selectionOf = ({ filter = "", page }) => ({
  filter,
  page: Math.max(0, parseInt(page) || 0),
});

/** The input that filters a list by name. */
export function NameFilter({ label, value }) {
  const timer = useRef();
  useEffect(() => () => clearTimeout(timer.current), []);
  function onInput({ target }) {
    clearTimeout(timer.current);
    timer.current = setTimeout(() => setParameters({ filter: target.value, page: 0 }), 200);
  }
  return html`<input
    type="search"
    class="filter"
    aria-label=${label}
    placeholder=${label}
    defaultValue=${value}
    onInput=${onInput}
  />`;
}

/** A labelled input. With `options`, an object of values and labels, it is a select; with `rows`, a text area. */
export function Field({ label, help, options, value = "", isWide, ...attributes }) {
  const id = useId();
  const ref = useRef();
  // An input that the user has edited ignores its default, which the browser's Back may change.
  useLayoutEffect(() => {
    if (!options || [...ref.current.options].some((it) => it.value === String(value)))
      ref.current.value = value;
  }, [value]);
  const common = { id, ref, "aria-describedby": help && `${id}-help`, ...attributes };
  const text = {
    defaultValue: value,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: false,
    ...common,
  };
  const option = ([key, name]) =>
    html`<option value=${key} defaultSelected=${key === String(value)}>${name}</option>`;
  const control = options
    ? html`<select ...${common}>
        ${(Array.isArray(options) ? options : Object.entries(options)).map(option)}
      </select>`
    : html`<${attributes.rows ? "textarea" : "input"} ...${text} />`;
  return html`<div class="field ${isWide ? "wide" : ""}">
    <label for=${id}>${label}</label
    >${control}${help && html`<small id="${id}-help">${help}</small>`}
  </div>`;
}

export const Check = ({ label, ...attributes }) =>
  html`<label class="check"><input type="checkbox" ...${attributes} />${label}</label>`;

/** Returns the values of a form that is being submitted, by their names. */
export function submitted(event) {
  event.preventDefault();
  return Object.fromEntries(new FormData(event.currentTarget));
}

/** Ignores a first Escape that would discard an edited text. Browsers let a second one close. */
function keepEdits(event) {
  const edited = [...event.target.querySelectorAll("textarea[required]")].some(
    (it) => it.value !== it.defaultValue,
  );
  if (edited) event.preventDefault();
}

/** A modal dialog. Escape closes it, and the focus returns to where it was. */
function Dialog({ title, isWide, onClose, children }) {
  const [element, id] = [useRef(), useId()];
  useLayoutEffect(() => {
    const opener = document.activeElement;
    element.current.showModal();
    return () => setTimeout(() => opener.focus());
  }, []);
  return html`<dialog
    ref=${element}
    class=${isWide ? "wide" : ""}
    aria-labelledby=${id}
    onCancel=${keepEdits}
    onClose=${onClose}
  >
    <h2 id=${id}>${title}</h2>
    ${children}
  </dialog>`;
}

/** A button that opens a dialog with `children(close)`. `name` is its text for screen readers. */
export function Opener({ label, name, title = name ?? label, kind = "", isWide, children }) {
  const [isOpen, setOpen] = useState(false);
  const close = () => setOpen(false);
  return html`<button type="button" class=${kind} aria-label=${name} onClick=${() => setOpen(true)}>
      ${label}
    </button>
    ${isOpen && html`<${Dialog} title=${title} isWide=${isWide} onClose=${close}>${children(close)}<//>`}`;
}

/**
 * The form of a dialog. It calls `action(values)`, and `close` unless that throws. With `confirm`,
 * the action is destructive, and the user must type that name.
 */
export function Form({ submit, action, close, confirm, staysOpen, children }) {
  const { run, isBusy, error } = useAction(action);
  const [typed, setTyped] = useState("");
  const isConfirmed = confirm === undefined || typed.trim() === confirm.trim();
  async function onSubmit(event) {
    const values = submitted(event);
    const title = event.currentTarget.closest("dialog").querySelector("h2").textContent;
    if (!isConfirmed || !(await run(values)) || staysOpen) return;
    close();
    events.dispatchEvent(new CustomEvent("done", { detail: title }));
  }
  return html`<form onSubmit=${onSubmit}>
    ${children}
    ${
      confirm !== undefined &&
      html`<${Field}
        label=${html`Type <code>${confirm}</code> to confirm`}
        onInput=${(event) => setTyped(event.target.value)}
      />`
    }
    <${Failure} error=${error} />
    <div class="actions">
      <button type="button" onClick=${close}>${staysOpen ? "Close" : "Cancel"}</button>
      <button
        class=${confirm === undefined ? "primary" : "danger solid"}
        disabled=${!isConfirmed}
        aria-disabled=${isBusy}
      >
        ${isBusy ? "Working…" : submit}
      </button>
    </div>
  </form>`;
}

/** Confirms for a few seconds that the form of a dialog has succeeded. */
export function Confirmation() {
  const [title, setTitle] = useState();
  useEffect(() => {
    let timer;
    function show({ detail }) {
      setTitle(detail);
      clearTimeout(timer);
      timer = setTimeout(setTitle, CONFIRMATION_MS);
    }
    events.addEventListener("done", show);
    return () => events.removeEventListener("done", show);
  }, []);
  return html`<div class="confirmation" role="status">
    ${title && html`<p class="notice good">${title}: done.</p>`}
  </div>`;
}

/** A button that opens a `Form`. */
export function Action({ label, name, title, kind, isWide, submit = label, children, ...form }) {
  const style = kind ?? (form.confirm === undefined ? "" : "danger");
  return html`<${Opener} label=${label} name=${name} title=${title} kind=${style} isWide=${isWide}>
    ${(close) => html`<${Form} submit=${submit} close=${close} ...${form}>${children}<//>`}
  <//>`;
}

/** A button that acts at once, for what is easy to undo. */
export function Button({ label, name, action, changesData }) {
  const { run, isBusy, error } = useAction(action, { changesData });
  return html`<button
      type="button"
      aria-label=${name}
      aria-disabled=${isBusy}
      onClick=${() => run()}
    >
      ${isBusy ? "Working…" : label}
    </button>
    <${Failure} error=${error} />`;
}

/** A tree of `extjson.js`, with colours. */
export function Code({ tree, isJson, label = "Document" }) {
  const pieces = tokens(tree, { isJson });
  const coloured = ([kind, text]) => (kind ? html`<span class=${kind}>${text}</span>` : text);
  const content =
    pieces.length > COLOURED_MAX ? pieces.map(([, text]) => text).join("") : pieces.map(coloured);
  return html`<pre class="code" role="group" aria-label=${label} tabindex="0">${content}</pre>`;
}

/** Links to the first few of some topics. */
export function TopicLinks({ names }) {
  const shown = names
    .slice(0, 3)
    .map((name, at) => html`${at > 0 && ", "}<a href=${link(["topics", name])}>${name}</a>`);
  return html`${shown}${names.length > 3 && ", …"}`;
}
