// The list of topics, and a topic with its records, partitions and settings.

import { html } from "../lib/html.js";
import { call, useData } from "../lib/api.js";
import { bytes, count, duration, plural, sum } from "../lib/format.js";
import { go, link, setParameters } from "../lib/route.js";
import {
  Action,
  Badge,
  Check,
  Facts,
  Field,
  Loaded,
  NameFilter,
  Notice,
  Table,
  Tabs,
  Title,
  selectionOf,
} from "../lib/ui.js";
import { Produce, Records } from "./records.js";

const DAY_MS = 86_400_000;

function Create() {
  async function create({ name, partitions, replicas, days, policy }) {
    const settings = policy === "delete" ? {} : { "cleanup.policy": policy };
    if (days) settings["retention.ms"] = String(days < 0 ? -1 : Math.round(days * DAY_MS));
    await call("topics/create", {
      name,
      partitions: Number(partitions),
      replicas: Number(replicas),
      settings,
    });
    go(["topics", name]);
  }
  const policies = { delete: "Delete old records", compact: "Keep the last record of each key" };
  return html`<${Action} label="Create topic" kind="primary" submit="Create" action=${create}>
    <${Field} label="Name" name="name" required />
    <${Field} label="Partitions" name="partitions" type="number" min="1" max="10000" value="1" />
    <${Field}
      label="Replicas"
      name="replicas"
      type="number"
      min="1"
      max="9"
      placeholder="3, or the number of nodes"
    />
    <${Field} label="Cleanup" name="policy" options=${policies} />
    <${Field}
      label="Retention in days"
      name="days"
      type="number"
      min="-1"
      step="any"
      placeholder="7"
      help="-1 keeps records for ever."
    />
  <//>`;
}

function List({ parameters }) {
  const request = { ...selectionOf(parameters), all: Boolean(parameters.all) };
  const state = useData((signal) => call("topics", request, signal), [request]);
  const name = (topic) =>
    html`<a href=${link(["topics", topic.name])}>${topic.name}</a>
      ${topic.isInternal && html`<${Badge}>internal<//>`}${topic.collection && html`<${Badge}>collection<//>`}`;
  const columns = [
    ["Name", name, "name"],
    ["Records, at most", (topic) => count(topic.records), "number"],
    ["Size", (topic) => bytes(topic.bytes), "number"],
    ["Partitions", (topic) => count(topic.partitions), "number"],
    ["Replicas", (topic) => topic.replicas, "number"],
    ["Cleanup", (topic) => topic.policy],
  ];
  const onChange = (event) => setParameters({ all: event.target.checked && "1", page: 0 });
  const empty = request.filter ? "No topic has this in its name." : "There are no topics yet.";
  return html`<${Title} text="Topics"><${Create} /><//>
    <div class="bar">
      <${NameFilter} label="Filter topics" value=${request.filter} />
      <${Check}
        label="Include internal topics and collections"
        checked=${request.all}
        onChange=${onChange}
      />
    </div>
    <${Loaded} state=${state}>
      ${({ rows, total }) => html`<${Table} label="Topics" rows=${rows} columns=${columns} page=${request.page} total=${total} empty=${empty} />`}
    <//>`;
}

function Partitions({ name, topic }) {
  const columns = [
    [
      "Partition",
      (it) =>
        html`<a href=${link(["topics", name], { partition: String(it.number) })}>${it.number}</a>`,
    ],
    ["First offset", (it) => count(it.start), "number"],
    ["End offset", (it) => count(it.end), "number"],
    ["Size", (it) => bytes(it.bytes), "number"],
    ["Leader", (it) => `node ${it.leader}`, "nowrap"],
    [
      "Replicas",
      (it) =>
        (it.replicas.join(", ") || it.leader) +
        (it.movingTo.length ? ` → ${it.movingTo.join(", ")}` : ""),
    ],
  ];
  const changed = (value, before) => (Number(value) === before ? 0 : Number(value));
  const resize = ({ partitions, replicas }) =>
    call("topics/alter", {
      name,
      partitions: changed(partitions, topic.partitions.length),
      replicas: changed(replicas, topic.replicas),
    });
  return html`<div class="bar">
      <${Action}
        label="Change partitions or replicas"
        submit="Change"
        kind=""
        confirm=${name}
        action=${resize}
      >
        <${Field}
          label="Partitions"
          name="partitions"
          type="number"
          min=${topic.partitions.length}
          value=${topic.partitions.length}
          help="They cannot be removed again. New records of a key may then go to another partition."
        />
        <${Field}
          label="Replicas"
          name="replicas"
          type="number"
          min="1"
          max="9"
          value=${topic.replicas}
        />
      <//>
    </div>
    <${Table} label="Partitions" rows=${topic.partitions} columns=${columns} />`;
}

/** Returns the value of a setting in a larger unit, if it has one. */
function explain({ name, value }) {
  if (!/\.(ms|bytes)$/.test(name)) return "";
  if (value < 0 || value > 9e18) return "no limit";
  return value < 2000 ? "" : name.endsWith(".ms") ? duration(Number(value)) : bytes(Number(value));
}

function Settings({ name, topic }) {
  function edit(setting) {
    const canDelete = /^(retention\.|cleanup\.policy|documents\.history)/.test(setting.name);
    const save = ({ value }) => call("topics/alter", { name, settings: { [setting.name]: value } });
    return html`<${Action}
      label="Edit"
      name="Edit ${setting.name}"
      kind=""
      submit="Save"
      confirm=${canDelete ? name : undefined}
      action=${save}
    >
      <${Field}
        label="Value"
        name="value"
        value=${setting.value}
        help="An empty value restores the default."
      />
      ${canDelete && html`<p>This setting decides which records are deleted.</p>`}
    <//>`;
  }
  const columns = [
    [
      "Setting",
      (it) =>
        html`<code>${it.name}</code> ${!it.isDefault && html`<${Badge} tone="info">changed<//>`}`,
    ],
    ["Value", (it) => html`<code>${it.value}</code> <span class="muted">${explain(it)}</span>`],
    ["Actions", (it) => !topic.isInternal && edit(it)],
  ];
  const rank = (it) =>
    (it.isDefault ? 2 : 0) + (/^(retention|cleanup|documents)/.test(it.name) ? 0 : 1);
  const rows = topic.settings.toSorted((a, b) => rank(a) - rank(b));
  return html`<${Table}
    label="Settings"
    rows=${rows}
    columns=${columns}
    isWhole
    keyOf=${(it) => it.name}
  />`;
}

function Topic({ name, tab, parameters }) {
  const state = useData((signal) => call("topics/describe", { name }, signal), [name], {
    isLive: tab === "partitions",
  });
  const Part = { partitions: Partitions, settings: Settings }[tab] ?? Records;
  const tabs = { records: "Records", partitions: "Partitions", settings: "Settings" };
  const isPlain = state.data && !state.data.isInternal && !state.data.collection;
  async function remove() {
    await call("topics/delete", { name });
    go(["topics"]);
  }
  return html`<${Title} text=${name} parent="Topics">
      ${
        isPlain &&
        html`<${Produce} name=${name} partitions=${state.data.partitions.length} />
          <${Action} label="Delete topic" confirm=${name} action=${remove}>
            <p>
              This deletes ${plural(state.data.partitions.length, "partition")} with all records. It
              cannot be undone.
            </p>
          <//>`
      }
    <//>
    <${Loaded} state=${state}>
      ${(topic) =>
        html` ${
            topic.collection &&
            html`<${Notice}
              >These are the changes of the collection
              <a href=${link(["collections", topic.collection])}>${topic.collection}</a>.<//
            >`
          }
          ${!topic.areOffsetsCurrent && html`<${Notice} tone="warn">A leader did not respond, so the offsets may be old.<//>`}
          <${Facts}
            of=${{
              "Records, at most": count(sum(topic.partitions.map((it) => it.records))),
              Size: bytes(sum(topic.partitions.map((it) => it.bytes))),
              Partitions: count(topic.partitions.length),
              Replicas: topic.replicas,
              Retention: explain(topic.settings.find((it) => it.name === "retention.ms")),
            }}
          />
          <${Tabs} path=${["topics", name]} tabs=${tabs} selected=${tab} />
          <${Part} name=${name} topic=${topic} parameters=${parameters} />`}
    <//>`;
}

export function Topics({ path: [name, tab = "records"], parameters }) {
  return name
    ? html`<${Topic} name=${name} tab=${tab} parameters=${parameters} />`
    : html`<${List} parameters=${parameters} />`;
}
