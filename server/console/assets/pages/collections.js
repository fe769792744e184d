// The list of collections, and a collection with its documents and indexes.

import { html } from "../lib/html.js";
import { call, command, useData } from "../lib/api.js";
import { bytes, count, time } from "../lib/format.js";
import { go, link, splitNamespace } from "../lib/route.js";
import {
  Action,
  Facts,
  Field,
  Loaded,
  NameFilter,
  Notice,
  Section,
  Table,
  Tabs,
  Title,
  selectionOf,
} from "../lib/ui.js";
import { Documents, Import, Insert } from "./documents.js";
import { Indexes } from "./indexes.js";
import { Shards } from "./shards.js";

/** Dropped collections that are listed, the newest first. */
const DROPPED_MAX = 20;

/** The dropped collections that can still be brought back, if there are any. */
function Dropped({ filter }) {
  const load = (signal) => command("admin", { listDroppedCollections: 1 }, signal);
  const all = useData(load, []).data?.collections ?? [];
  const rows = all.filter((it) => it.ns.includes(filter)).reverse();
  const actions = ({ ns, id }) => {
    const [database, name] = splitNamespace(ns);
    const undrop = ({ to }) => command(database, { undropCollection: name, id, to });
    const purge = () => command(database, { purgeCollection: name, id });
    return html`<div class="actions">
      <${Action} label="Undrop" name="Undrop ${ns}" action=${undrop}>
        <${Field} label="Name" name="to" value=${ns} required />
      <//>
      <${Action} label="Purge" name="Purge ${ns}" confirm=${ns} action=${purge}>
        <p>This deletes the documents, indexes and history. It cannot be undone.</p>
      <//>
    </div>`;
  };
  const date = (value) => time(new Date(value.$date).getTime());
  const columns = [
    ["Name", (it) => it.ns, "name"],
    ["Dropped", (it) => date(it.droppedAt), "nowrap"],
    ["Kept until", (it) => date(it.keptUntil), "nowrap"],
    ["Actions", actions],
  ];
  const title = rows.length > DROPPED_MAX ? `Dropped (newest of ${count(rows.length)})` : "Dropped";
  return (
    rows.length > 0 &&
    html`<${Section} title=${title}>
      <${Table} label="Dropped" rows=${rows.slice(0, DROPPED_MAX)} columns=${columns} keyOf=${(it) => it.id} />
    <//>`
  );
}

function List({ parameters }) {
  const selection = selectionOf(parameters);
  const state = useData((signal) => call("collections", selection, signal), [selection]);
  const columns = [
    ["Name", (it) => html`<a href=${link(["collections", it.name])}>${it.name}</a>`, "name"],
    ["Documents", (it) => count(it.documents), "number"],
    ["Size", (it) => bytes(it.bytes), "number"],
    ["Indexes", (it) => count(it.indexes), "number"],
  ];
  async function create({ database, name }) {
    await command(database, { create: name });
    go(["collections", `${database}.${name}`]);
  }
  const empty = selection.filter
    ? "No collection has this in its name."
    : "There are no collections yet.";
  return html`<${Title} text="Collections">
      <${Action} label="Create collection" kind="primary" submit="Create" action=${create}>
        <${Field} label="Database" name="database" pattern="[^.]+" required />
        <${Field} label="Collection" name="name" required />
      <//>
    <//>
    <div class="bar">
      <${NameFilter} label="Filter databases and collections" value=${selection.filter} />
    </div>
    <${Loaded} state=${state}>
      ${({ rows, total }) => html`<${Table} label="Collections" rows=${rows} columns=${columns} page=${selection.page} total=${total} empty=${empty} />`}
    <//>
    <${Dropped} filter=${selection.filter} />`;
}

/** Returns the entry of `listCollections`, with the `stats` of a collection that is not a view. */
async function describe(namespace, signal) {
  const [database, name] = splitNamespace(namespace);
  const [entry] = (await command(database, { listCollections: 1, filter: { name } }, signal)).cursor
    .firstBatch;
  if (!entry) throw new Error(`the collection ${namespace} does not exist`);
  return {
    ...entry,
    stats:
      entry.type === "collection"
        ? await command(database, { collStats: name }, signal)
        : undefined,
  };
}

function Collection({ namespace, tab, parameters }) {
  const [database, name] = splitNamespace(namespace);
  const state = useData((signal) => describe(namespace, signal), [namespace]);
  const isWritable = state.data && !state.data.info.readOnly;
  async function drop() {
    await command(database, { drop: name });
    go(["collections"]);
  }
  const source = (viewOn) =>
    html`<a href=${link(["collections", `${database}.${viewOn}`])}>${viewOn}</a>`;
  const changes = html`<a href=${link(["topics", namespace])}>As a topic</a>`;
  return html`<${Title} text=${namespace} parent="Collections">
      ${isWritable && html`<${Insert} namespace=${namespace} /><${Import} namespace=${namespace} />`}
      ${
        state.data &&
        html`<${Action} label="Drop collection" confirm=${namespace} action=${drop}>
          <p>
            This removes the collection with its documents, indexes and history. While the disks
            have space, it can be brought back for a day, or as long as <code>--drop-grace</code> says.
          </p>
        <//>`
      }
    <//>
    <${Loaded} state=${state}>
      ${({ options, stats }) =>
        html` ${options.viewOn && html`<${Notice}>This is a read-only view of ${source(options.viewOn)}.<//>`}
        ${
          stats &&
          html`<${Facts}
              of=${{ Documents: count(stats.count), Size: bytes(stats.size), Indexes: count(stats.nindexes), "Size of indexes": bytes(stats.totalIndexSize), Changes: changes }}
            />
            <${Tabs}
              path=${["collections", namespace]}
              tabs=${{ documents: "Documents", indexes: "Indexes", shards: "Shards" }}
              selected=${tab}
            />`
        }
        ${
          tab === "indexes" && stats
            ? html`<${Indexes} namespace=${namespace} stats=${stats} />`
            : tab === "shards" && stats
              ? html`<${Shards} namespace=${namespace} />`
              : html`<${Documents}
                  namespace=${namespace}
                  parameters=${parameters}
                  isEditable=${isWritable && !options.capped && !options.timeseries}
                />`
        }`}
    <//>`;
}

export function Collections({ path: [namespace, tab = "documents"], parameters }) {
  return namespace
    ? html`<${Collection} namespace=${namespace} tab=${tab} parameters=${parameters} />`
    : html`<${List} parameters=${parameters} />`;
}
