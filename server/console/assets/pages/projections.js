// Projections and their versions.

import { html } from "../lib/html.js";
import { Raw, command, typed, useData } from "../lib/api.js";
import { get, parse, print, toJson } from "../lib/extjson.js";
import { count, rate } from "../lib/format.js";
import { link, splitNamespace } from "../lib/route.js";
import { Action, Badge, Button, Field, Loaded, Section, Table, Title } from "../lib/ui.js";

const EXAMPLE = `{
  source: { topic: "orders" },
  pipeline: [{ $group: { _id: "$customer", orders: { $sum: 1 } } }]
}`;

/** Returns the versions of each projection, by its name with the database. */
async function load(signal) {
  const { databases } = await command("admin", { listDatabases: 1, nameOnly: true }, signal);
  const all = new Map();
  for (const { name: database } of databases) {
    const reply = await command(database, { listProjections: 1 }, signal);
    const exact = get(parse(reply.$text), "projections");
    reply.projections.forEach((version, at) => {
      const namespace = `${database}.${version.name}`;
      all.set(namespace, [
        ...(all.get(namespace) ?? []),
        { ...version, definition: get(exact, at, "definition") },
      ]);
    });
  }
  return [...all];
}

function create({ namespace, definition }) {
  const [database, name] = splitNamespace(namespace);
  const fields = parse(typed(definition).text).fields?.map(([field, value]) => [
    field,
    new Raw(toJson(value)),
  ]);
  return command(database, { createProjection: name, ...Object.fromEntries(fields ?? []) });
}

function State({ version: { paused, error } }) {
  if (paused) return html`<${Badge} tone="warn">paused<//>`;
  return error
    ? html`<${Badge} tone="bad">failing<//> ${error}`
    : html`<${Badge} tone="good">running<//>`;
}

function Projection({ namespace, versions }) {
  const [database, name] = splitNamespace(namespace);
  const actions = ({ version, paused, active, quarantined }) => {
    const of = `version ${version} of ${namespace}`;
    const alter = (action) => () => command(database, { alterProjection: name, action, version });
    const button = (label, action) =>
      html`<${Button} label=${label} name="${label} ${of}" action=${alter(action)} />`;
    return html`<div class="actions">
      ${paused ? button("Resume", "resume") : button("Pause", "pause")}
      ${quarantined > 0 && button("Retry", "retry")} ${!active && button("Activate", "swap")}
      ${
        !active &&
        html`<${Action}
          label="Delete"
          name="Delete ${of}"
          confirm=${namespace}
          action=${() => command(database, { dropProjection: name, version })}
        >
          <p>This deletes the version with its documents.</p>
        <//>`
      }
    </div>`;
  };
  const columns = [
    [
      "Version",
      (it) =>
        html`<a href=${link(["collections", `${namespace}.v${it.version}`])}>v${it.version}</a>
          ${it.active && html`<${Badge} tone="info">active<//>`}`,
      "nowrap",
    ],
    ["State", (it) => html`<${State} version=${it} />`],
    ["Lag", (it) => count(it.lag), "number"],
    ["Speed", (it) => rate(it.recordsPerSecond), "number"],
    ["Processed", (it) => count(it.records), "number"],
    [
      "Quarantined",
      (it) =>
        it.quarantined
          ? html`<a href=${link(["topics", it.quarantine])}>${count(it.quarantined)}</a>`
          : 0,
      "number",
    ],
    ["Actions", actions],
  ];
  const changes = html` <${Action}
      label="Definition"
      name="Definition of ${namespace}"
      submit="Build a new version"
      isWide
      action=${(values) => create({ namespace, ...values })}
    >
      <${Field}
        label="Definition of the newest version"
        name="definition"
        rows="16"
        value=${print(versions.at(-1).definition)}
        help="A new version is built beside the active one. Activate it once it has caught up."
      />
    <//>
    <${Action}
      label="Delete"
      name="Delete ${namespace}"
      confirm=${namespace}
      action=${() => command(database, { dropProjection: name })}
    >
      <p>This deletes all versions with their documents. The source stays.</p>
    <//>`;
  return html`<${Section}
    title=${html`<a href=${link(["collections", namespace])}>${namespace}</a>`}
    actions=${changes}
  >
    <${Table}
      label="Versions of ${namespace}"
      rows=${versions}
      columns=${columns}
      keyOf=${(it) => it.version}
    />
  <//>`;
}

export function Projections() {
  const state = useData(load, [], { isLive: true });
  return html`<${Title} text="Projections">
      <${Action} label="Create projection" kind="primary" submit="Create" isWide action=${create}>
        <${Field}
          label="Name"
          name="namespace"
          placeholder="database.collection"
          pattern="[^.]+[.].+"
          required
        />
        <${Field} label="Definition" name="definition" rows="12" value=${EXAMPLE} required />
      <//>
    <//>
    <p class="muted">
      A projection is a collection that the server keeps up to date from a topic or another
      collection.
    </p>
    <${Loaded} state=${state}>
      ${(all) =>
        all.length
          ? all.map(
              ([namespace, versions]) =>
                html`<${Projection}
                  key=${namespace}
                  namespace=${namespace}
                  versions=${versions}
                />`,
            )
          : html`<p class="empty">There are no projections yet.</p>`}
    <//>`;
}
