// The indexes of a collection, with their sizes and their use.

import { html } from "../lib/html.js";
import { command, typed, useData } from "../lib/api.js";
import { get, inline, parse } from "../lib/extjson.js";
import { bytes, count, duration, time } from "../lib/format.js";
import { splitNamespace } from "../lib/route.js";
import { Action, Badge, Check, Field, Loaded, Table } from "../lib/ui.js";

function Properties({ index: { spec, building } }) {
  const labels = [
    building && "building",
    ...["unique", "sparse", "hidden"].map((name) => spec[name] && name),
    spec.partialFilterExpression && "partial",
    spec.expireAfterSeconds !== undefined &&
      `expires after ${duration(spec.expireAfterSeconds * 1000)}`,
  ];
  return labels.filter(Boolean).map((label) => html`<${Badge}>${label}<//>${" "}`);
}

function Use({ index: { name, accesses } }) {
  if (name === "_id_") return html`<span class="muted">not counted</span>`;
  return html`${count(accesses.ops)}
    <span class="muted">since ${time(Date.parse(accesses.since.$date))}</span>`;
}

export function Indexes({ namespace, stats }) {
  const [database, name] = splitNamespace(namespace);
  async function load(signal) {
    const reply = await command(
      database,
      { aggregate: name, pipeline: [{ $indexStats: {} }], cursor: {} },
      signal,
    );
    const exact = get(parse(reply.$text), "cursor", "firstBatch");
    return reply.cursor.firstBatch.map((index, at) => ({
      ...index,
      key: inline(get(exact, at, "key")),
    }));
  }
  const state = useData(load, [], { isLive: true });
  function create({ fields, title, isUnique, seconds }) {
    const key = typed(fields);
    const usual = parse(key.text)
      .fields?.map(([field, order]) => `${field}_${order.literal ?? order.string}`)
      .join("_");
    const index = {
      key,
      name: title || usual,
      unique: isUnique ? true : undefined,
      expireAfterSeconds: seconds ? Number(seconds) : undefined,
    };
    return command(database, { createIndexes: name, indexes: [index] });
  }
  const drop = (index) =>
    index.name !== "_id_" &&
    html`<${Action}
      label="Drop"
      name="Drop index ${index.name}"
      confirm=${index.name}
      action=${() => command(database, { dropIndexes: name, index: index.name })}
    >
      <p>Queries that use this index become slower.</p>
    <//>`;
  const columns = [
    ["Name", (index) => html`${index.name} <${Properties} index=${index} />`, "name"],
    ["Key", (index) => html`<code>${index.key}</code>`, "name"],
    ["Size", (index) => bytes(stats.indexSizes[index.name]), "number"],
    ["Used by queries", (index) => html`<${Use} index=${index} />`, "nowrap"],
    ["Actions", drop],
  ];
  return html`<div class="bar">
      <${Action} label="Create index" submit="Create" action=${create}>
        <${Field}
          label="Fields"
          name="fields"
          class="mono"
          placeholder="{ customer: 1, placed: -1 }"
          required
          help="Those that filters compare for equality first, then those of the sort, then those with ranges."
        />
        <${Field} label="Name" name="title" placeholder="From the fields" />
        <${Check} label="Unique" name="isUnique" />
        <${Field}
          label="Delete documents after (seconds)"
          name="seconds"
          type="number"
          min="0"
          placeholder="Never"
          help="For an index of one field with a date."
        />
      <//>
    </div>
    <${Loaded} state=${state}
      >${(rows) => html`<${Table} label="Indexes" rows=${rows} columns=${columns} keyOf=${(index) => index.name} />`}<//
    >`;
}
