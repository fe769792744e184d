// The records of a topic: search, live tail, the details of one, and a form that produces one.

import { html, useEffect, useRef, useState } from "../lib/html.js";
import { call, download, events, pause, pauseAfter, useData } from "../lib/api.js";
import { parse } from "../lib/extjson.js";
import { bytes, count, parseTime, percent, plural, time, zone } from "../lib/format.js";
import { go } from "../lib/route.js";
import {
  Action,
  Badge,
  Button,
  Check,
  Code,
  Failure,
  Field,
  Loaded,
  Notice,
  Table,
  submitted,
} from "../lib/ui.js";

/** Matches after which a search waits for the user, and records that a live tail keeps. */
const WANTED = 50;
const TAIL_MAX = 200;
const TAIL_PAUSE_MS = 1000;

const placeOf = (record) => `${record.partition}/${record.offset}`;
const numberOr = (text, otherwise) => (text ? Number(text) : otherwise);

function requestOf(topic, { key, text, field, equals, since, until, partition, offset, order }) {
  const filter = { key, text, field, equals, since: parseTime(since), until: parseTime(until) };
  return {
    topic,
    filter,
    partition: numberOr(partition, null),
    offset: numberOr(offset, 0),
    isOldestFirst: order === "oldest",
  };
}

/**
 * Searches in steps until it has enough matches. Returns its state, with `more` and `stop`. If
 * `isLive`, it takes one step, and then adds the records that arrive.
 */
function useSearch(request, isLive, attempt) {
  const [state, setState] = useState({ records: [], isBusy: true });
  const control = useRef();
  function start(work) {
    control.current?.abort();
    const { signal } = (control.current = new AbortController());
    const update = (changes) => signal.aborted || setState((old) => ({ ...old, ...changes }));
    update({ isBusy: true, error: undefined });
    work((more) => call("records", { ...request, ...more }, signal), update, signal)
      .catch((error) => update({ error }))
      .finally(() => update({ isBusy: false }));
  }
  const search =
    ({ records, remainder, total }) =>
    async (step, update) => {
      const wanted = records.length + WANTED;
      do {
        const found = await step({ remainder });
        [records, remainder, total] = [
          [...records, ...found.records],
          found.remainder,
          total ?? found.total,
        ];
        update({ records, remainder, total, left: found.left });
      } while (remainder.length && records.length < wanted);
    };
  async function tail(step, update, signal) {
    let [records, after] = [[], undefined];
    while (!signal.aborted) {
      const began = performance.now();
      const found = await step({ after, isOldestFirst: false }).catch(
        (error) => void update({ error }),
      );
      if (found) {
        records = [...found.records, ...records].slice(0, TAIL_MAX);
        update({
          records,
          error: undefined,
          isSampling: Boolean(after) && found.remainder.length > 0,
        });
        after = found.ends;
      }
      await pause(found?.records.length ? TAIL_PAUSE_MS : pauseAfter(began, TAIL_PAUSE_MS));
    }
  }
  useEffect(() => {
    function restart() {
      setState({ records: [], isBusy: true });
      start(isLive ? tail : search({ records: [] }));
    }
    restart();
    events.addEventListener("changed", restart);
    return () => (control.current.abort(), events.removeEventListener("changed", restart));
  }, [JSON.stringify(request), isLive, attempt]);
  function stop() {
    control.current.abort();
    setState((old) => ({ ...old, isBusy: false }));
  }
  return { ...state, stop, more: () => start(search(state)) };
}

function Preview({ payload: { encoding, text, isCut } }) {
  if (encoding === "null") return html`<span class="muted">null</span>`;
  return html`${encoding === "binary" && html`<${Badge}>binary<//>${" "}`}<code
      >${text}${isCut && "…"}</code
    >`;
}

/** Returns the tree of a payload, unless it is not JSON, or is nested too deeply. */
function treeOf({ encoding, text, isCut }) {
  try {
    return (encoding === "json" || encoding === "bson") && !isCut ? parse(text) : undefined;
  } catch {
    return undefined;
  }
}

function Part({ label, payload }) {
  const tree = treeOf(payload);
  const content = tree
    ? html`<${Code} tree=${tree} isJson label=${label} />`
    : html`<pre class="code ${payload.encoding}" role="group" aria-label=${label} tabindex="0">
${payload.text}</pre>`;
  return html`<p>
      <b>${label}</b>
      <span class="muted">
        ${payload.encoding}${payload.encoding !== "null" && `, ${bytes(payload.bytes)}`}${payload.isCut && "; only the start is shown"}
      </span>
    </p>
    ${payload.bytes > 0 && content}`;
}

function Detail({ place }) {
  const state = useData((signal) => call("records/get", place, signal), [place]);
  const save = () =>
    download("records/download", place, `${place.topic}-${place.partition}-${place.offset}`);
  const columns = ["name", "value"].map((part) => [
    `Header ${part}`,
    (it) => html`<${Preview} payload=${it[part]} />`,
    "name",
  ]);
  return html`<${Loaded} state=${state}>
    ${({ key, value, headers, headerCount }) =>
      html` <${Part} label="Key" payload=${key} />
        <${Part} label="Value" payload=${value} />
        <p><b>Headers</b> <span class="muted">${count(headerCount)}</span></p>
        ${headerCount > 0 && html`<${Table} label="Headers" rows=${headers} columns=${columns} />`}
        ${value.bytes > 0 && html`<${Button} label="Download the value" action=${save} changesData=${false} />`}`}
  <//>`;
}

function Filters({ parameters, partitions, onSearch }) {
  const field = (label, name, more) =>
    html`<${Field} label=${label} name=${name} value=${parameters[name]} ...${more} />`;
  const isNarrowed = ["field", "since", "until", "partition", "offset"].some(
    (name) => parameters[name],
  );
  const orders = { "": "Newest first", oldest: "Oldest first" };
  return html`<form
    class="search"
    role="search"
    aria-label="Records"
    onSubmit=${(event) => onSearch(submitted(event))}
  >
    <div class="bar">
      ${field("Key is", "key", { isWide: true })}
      ${field("Contains", "text", { isWide: true, placeholder: "Text in the key, value or headers" })}
      ${field("Order", "order", { options: orders, onChange: (event) => event.target.form.requestSubmit() })}
      <button class="primary">Search</button>
    </div>
    <details open=${isNarrowed}>
      <summary>By time, JSON field, partition or offset</summary>
      <div class="bar">
        ${field(`From (${zone})`, "since", { type: "datetime-local" })}
        ${field("Until", "until", { type: "datetime-local" })}
        ${field("JSON field", "field", { placeholder: "customer.id" })}
        ${field("Field equals", "equals")}
        ${field("Partition", "partition", { type: "number", min: 0, max: partitions - 1, placeholder: "all" })}
        ${field("From offset", "offset", { type: "number", min: 0 })}
      </div>
    </details>
  </form>`;
}

function Progress({ search: { records, remainder, total, left, isBusy, stop } }) {
  const extent = left ? `so far; ${percent(1 - left / total)} of the log was read` : "in all";
  return html`<span role="status" class=${isBusy ? "loading" : ""}>
      ${isBusy ? "Searching… " : ""}${remainder && `${plural(records.length, "record")} ${extent}`}
    </span>
    ${isBusy && remainder && html`<button onClick=${stop}>Stop</button>`}`;
}

export function Records({ name, topic, parameters }) {
  const [isLive, setLive] = useState(false);
  const [attempt, setAttempt] = useState(0);
  const [open, setOpen] = useState();
  const request = requestOf(name, parameters);
  const search = useSearch(request, isLive, attempt);
  const direction = request.isOldestFirst && !isLive ? 1 : -1;
  const rows = search.records.toSorted(
    (a, b) => direction * (a.time - b.time || a.offset - b.offset),
  );
  const toggle = (record) => {
    const isOpen = open === placeOf(record);
    return html`<button
      class="toggle"
      aria-expanded=${isOpen}
      onClick=${() => setOpen(isOpen ? undefined : placeOf(record))}
      aria-label="Record ${record.offset} of partition ${record.partition}, ${time(record.time)}"
    >
      ${time(record.time)}
    </button>`;
  };
  const columns = [
    [`Time (${zone})`, toggle, "nowrap"],
    ["Partition", (record) => record.partition, "number"],
    ["Offset", (record) => record.offset, "number"],
    ["Key", (record) => html`<${Preview} payload=${record.key} />`, "clip key"],
    ["Value", (record) => html`<${Preview} payload=${record.value} />`, "clip value"],
  ];
  const detail = (record) =>
    open === placeOf(record) &&
    html`<${Detail}
      place=${{ topic: name, partition: record.partition, offset: record.offset }}
    />`;
  const hint = parameters.key
    ? " “Key is” needs the whole key; “Contains” finds a part of it."
    : "";
  const empty = isLive
    ? "Waiting for records…"
    : Object.keys(parameters).length
      ? `No record matches.${hint}`
      : "The topic has no records.";
  const onSearch = (values) => (go(["topics", name], values), setAttempt(attempt + 1));
  return html`<${Filters}
      parameters=${parameters}
      partitions=${topic.partitions.length}
      onSearch=${onSearch}
    />
    <div class="bar status">
      <${Check}
        label="Live tail"
        role="switch"
        checked=${isLive}
        onChange=${(event) => setLive(event.target.checked)}
      />
      ${isLive ? search.isSampling && "Records arrive faster than they can be shown, so some are left out." : html`<${Progress} search=${search} />`}
    </div>
    <${Failure} error=${search.error} />
    ${
      (rows.length > 0 || isLive || !(search.isBusy || search.error)) &&
      html`<div class="records">
        <${Table}
          label="Records"
          rows=${rows}
          columns=${columns}
          isWhole
          detail=${detail}
          keyOf=${placeOf}
          empty=${empty}
        />
      </div>`
    }
    ${
      !isLive &&
      search.remainder?.length > 0 &&
      html`<div class="bar">
        <button aria-disabled=${search.isBusy} onClick=${search.more}>Load more</button>
      </div>`
    }`;
}

export function Produce({ name, partitions }) {
  const [last, setLast] = useState();
  function headerOf(line) {
    const [, header, value] = line.match(/^([^:]+):\s?(.*)$/) ?? [];
    if (!header) throw new Error(`the header “${line}” is not of the form name: value`);
    return [header.trim(), value];
  }
  async function produce({ key, value, headers, partition, isTombstone }) {
    setLast();
    const record = {
      key: key || null,
      value: isTombstone ? null : value,
      headers: headers.split("\n").filter(Boolean).map(headerOf),
    };
    setLast(
      await call("records/produce", {
        topic: name,
        partition: numberOr(partition, null),
        ...record,
      }),
    );
  }
  return html`<${Action}
    label="Produce record"
    kind="primary"
    submit="Produce"
    isWide
    staysOpen
    action=${produce}
  >
    <${Field} label="Key" name="key" />
    <${Field} label="Value" name="value" rows="8" />
    <${Check} label="Send a null value (a tombstone)" name="isTombstone" />
    <${Field}
      label="Headers"
      name="headers"
      rows="2"
      placeholder="name: value"
      help="One on each line."
    />
    <${Field}
      label="Partition"
      name="partition"
      type="number"
      min="0"
      max=${partitions - 1}
      placeholder="By the key"
    />
    ${last && html`<${Notice} tone="good">The last record is at offset ${last.offset} of partition ${last.partition}.<//>`}
  <//>`;
}
