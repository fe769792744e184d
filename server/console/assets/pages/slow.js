// The latest MongoDB commands that took long, on all nodes, and their queries by shape.

import { html } from "../lib/html.js";
import { Raw, call, command, useData } from "../lib/api.js";
import { get, inline, parse, toJson } from "../lib/extjson.js";
import { count, millis, time, zone } from "../lib/format.js";
import { link, splitNamespace } from "../lib/route.js";
import { Action, Badge, Loaded, Notice, Opener, Section, Table, Title } from "../lib/ui.js";
import { Explain } from "./explain.js";

/** The fields that drivers add to every command. */
const ENVELOPE =
  /^(\$db|\$clusterTime|\$readPreference|lsid|txnNumber|autocommit|startTransaction|readConcern|writeConcern|api[A-Z].*)$/;

/** Returns a command without its envelope, if the user may see it. */
const essence = (slow) =>
  slow.command && { fields: parse(slow.command).fields.filter(([name]) => !ENVELOPE.test(name)) };

function explainButton(slow) {
  const query = essence(slow);
  // A getMore has the command that has opened its cursor.
  if (
    !query ||
    get(query, "$truncated") ||
    !["find", "aggregate", "count", "distinct"].includes(query.fields[0]?.[0])
  )
    return null;
  return html`<${Opener} label="Explain" title="Plan of the query" isWide>
    ${(close) => html`<${Explain} database=${splitNamespace(slow.namespace)[0]} query=${() => new Raw(toJson(query))} close=${close} />`}
  <//>`;
}

const collectionLink = ({ namespace }) =>
  namespace !== "" && html`<a href=${link(["collections", namespace])}>${namespace}</a>`;

const work = (it) =>
  it.plan !== "" &&
  html`<code>${it.plan}</code>
    <div class="muted">
      ${`${count(it.keysExamined)} keys, ${count(it.documentsExamined)} documents, ${count(it.returned)} returned`}
    </div>`;

function proposal({ namespace, proposedIndex }) {
  if (!proposedIndex) return null;
  const [[database, collection], key] = [splitNamespace(namespace), parse(proposedIndex)];
  const name = key.fields.map(([path, order]) => `${path}_${inline(order)}`).join("_");
  const indexes = [{ key: new Raw(proposedIndex), name }];
  return html`<div><code>${inline(key)}</code></div>
    <${Action}
      label="Create index"
      name="Create index ${name} on ${namespace}"
      submit="Create"
      action=${() => command(database, { createIndexes: collection, indexes })}
    >
      <p>This creates <code>${inline(key)}</code> on ${namespace}. Writes go on meanwhile.</p>
      <p>An index makes writes a little slower, and refuses documents with arrays in two of its fields.</p>
    <//>`;
}

const SHAPE_COLUMNS = [
  ["Collection", collectionLink],
  ["Shape", (it) => it.shape && html`<code>${inline(parse(it.shape))}</code>`, "name"],
  ["Commands", (it) => count(it.count), "number"],
  ["Total", (it) => millis(it.totalMs), "number"],
  ["Longest", (it) => millis(it.longestMs), "number"],
  ["Plan", work],
  ["Proposed index", proposal],
];

export function SlowQueries() {
  const state = useData((signal) => call("cluster/activity", { slowCommands: true }, signal), [], {
    isLive: true,
  });
  const columns = [
    [`Time (${zone})`, (it) => time(it.time), "nowrap"],
    [
      "Duration",
      (it) => html`${!it.isOk && html`<${Badge} tone="bad">failed<//>`} ${millis(it.durationMs)}`,
      "number",
    ],
    ["Collection", collectionLink],
    [
      "Command",
      (it) =>
        html`${it.command && it.name === "getMore" && html`<${Badge}>getMore<//>`}
          <code>${it.command ? inline(essence(it)) : it.name}</code>`,
      "name",
    ],
    ["Plan", work],
    [
      "Client",
      (it) => [it.user.replace(/^User:(ANONYMOUS$)?/, ""), it.client].filter(Boolean).join(", "),
    ],
    ["Actions", explainButton],
  ];
  const keyOf = (it) => JSON.stringify(it);
  return html`<${Title} text="Slow queries" />
    <${Loaded} state=${state}>
      ${({ slowCommands, slowQueries, slowMs, missing }) =>
        html` <p class="muted">
            The latest commands on documents that took ${slowMs} ms or longer, since each node
            started.
          </p>
          ${missing.length > 0 && html`<${Notice} tone="warn">Node ${missing.join(", ")} did not respond.<//>`}
          <${Section} title="By shape">
            <${Table}
              label="Slow queries by shape"
              rows=${slowQueries}
              columns=${SHAPE_COLUMNS}
              keyOf=${(it) => it.namespace + it.shape}
              empty="No query has been slow."
            />
          <//>
          <${Section} title="Latest commands">
            <${Table}
              label="Slow commands"
              rows=${slowCommands.toSorted((a, b) => b.time - a.time)}
              columns=${columns}
              keyOf=${keyOf}
              empty="No command has been slow."
            />
          <//>`}
    <//>`;
}
