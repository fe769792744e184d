// The writes that have lost against another region's, with both versions side by side.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { get, inline, parse } from "../lib/extjson.js";
import { count, some, time } from "../lib/format.js";
import { Action, Code, Facts, Loaded, Notice, Section, Table, Title } from "../lib/ui.js";

/** The conflicts that the list shows, and the changes and the records of one. */
const LISTED_MAX = 100;
const KINDS = {
  transaction: "transaction left by a failover",
  unreplicated: "write left by a failover",
  concurrent: "concurrent change",
  refused: "refused by an index",
};

const aggregate = (pipeline, signal) =>
  command("config", { aggregate: "conflicts", pipeline, cursor: {} }, signal);
const SUMMARY = {
  kind: 1,
  state: 1,
  parts: 1,
  reason: 1,
  groups: 1,
  topics: { $ifNull: ["$topics", ["$topic"]] },
  detectedMs: { $toLong: "$detectedAt" },
};

async function list(signal) {
  const rows = [{ $sort: { detectedAt: -1, _id: -1 } }, { $limit: LISTED_MAX }];
  const pipeline = [
    { $match: { state: { $in: ["open", "applying"] } } },
    { $project: { ...SUMMARY, detectedAt: 1 } },
    { $facet: { rows, total: [{ $count: "n" }] } },
  ];
  return (await aggregate(pipeline, signal)).cursor.firstBatch[0];
}

export function Conflicts({ linkTo }) {
  const state = useData(list, [], { isLive: true });
  if (state.error?.status === 403)
    return html`<p class="muted">They need the right <code>alter</code> on the cluster.</p>`;
  const columns = [
    ["Conflict", (it) => html`<a href=${linkTo(it._id)}>${it._id}</a>`],
    ["Kind", (it) => KINDS[it.kind] ?? it.kind],
    ["Topics", (it) => some(it.topics)],
    ["Detected", (it) => time(it.detectedMs)],
  ];
  return html`<${Loaded} state=${state}>
    ${({ rows, total: [total] }) => [
      total?.n > rows.length &&
        html`<p class="muted">These are the newest of ${count(total.n)}.</p>`,
      html`<${Table} label="Conflicts" rows=${rows} columns=${columns} empty="There are none." />`,
    ]}
  <//>`;
}

/** Returns the summary of a conflict, and its exact contents as a tree. */
async function load(id, signal) {
  const read = (stage) => aggregate([{ $match: { _id: id } }, stage], signal);
  const first = (field) => ({ $slice: [`$${field}`, LISTED_MAX] });
  const sizes = ["changes", "records"].map((field) => ({ $size: { $ifNull: [`$${field}`, []] } }));
  const [summary, contents] = await Promise.all([
    read({ $project: { ...SUMMARY, most: { $max: sizes } } }),
    read({ $set: { changes: first("changes"), records: first("records") } }),
  ]);
  const [found] = summary.cursor.firstBatch;
  if (!found) throw new Error("there is no such conflict");
  return { ...found, tree: get(parse(contents.$text), "cursor", "firstBatch", 0) };
}

/** Two versions of a document, each as `[heading, tree]`. */
function Sides({ title, sides }) {
  const side = ([heading, tree]) =>
    html`<div>
      <h3>${heading}</h3>
      <div class="card">
        ${tree?.fields ? html`<${Code} tree=${tree} label=${heading} />` : "No document"}
      </div>
    </div>`;
  return html`<${Section} title=${title}><div class="columns">${sides.map(side)}</div><//>`;
}

/** Returns the key or the value of a record as text, or else in Base64. */
function textOf(tree) {
  const base64 = get(tree, "$binary", "base64")?.string;
  if (base64 === undefined) return "null";
  const bytes = Uint8Array.from(atob(base64), (it) => it.charCodeAt(0));
  const text = new TextDecoder().decode(bytes);
  return /[\ufffd\0-\x08]/.test(text) ? `Base64 ${base64}` : text;
}

function Records({ records, topic }) {
  const columns = [
    ["Topic", (it) => get(it, "topic")?.string ?? topic],
    ["Partition", (it) => inline(get(it, "partition")), "number"],
    ["Key", (it) => textOf(get(it, "key")).slice(0, 200), "mono"],
    ["Value", (it) => textOf(get(it, "value")).slice(0, 2000), "mono"],
  ];
  return html`<${Section} title="Records that are not in their topic">
    <${Table} label="Records" rows=${records} columns=${columns} />
  <//>`;
}

function Contents({ conflict: { tree, topics, kind } }) {
  const titleOf = (of) => `${get(of, "topic").string}, document ${inline(get(of, "key"))}`;
  const side = (name, verb) => [
    `${verb}, written in ${get(tree, name, "region").string}`,
    get(tree, name, "document"),
  ];
  const change = (it) => {
    const sides = [
      ["Before the transaction", get(it, "before")],
      ["After the transaction", get(it, "after")],
    ];
    return html`<${Sides} title=${titleOf(it)} sides=${sides} />`;
  };
  const [first, second] =
    kind === "unreplicated" ? ["Before the write", "After the write"] : ["Kept", "Lost"];
  const records = get(tree, "records")?.items ?? [get(tree, "record") ?? []].flat();
  return [
    get(tree, "loser") &&
      html`<${Sides}
        title=${titleOf(tree)}
        sides=${[side("winner", first), side("loser", second)]}
      />`,
    get(tree, "changes")?.items?.map(change),
    records.length > 0 && html`<${Records} records=${records} topic=${topics[0]} />`,
  ];
}

export function Conflict({ id }) {
  const state = useData((signal) => load(id, signal), [id]);
  const update = { q: { _id: id, state: { $ne: "applied" } }, u: { $set: { state: "dismissed" } } };
  const dismiss = html`<${Action}
    label="Dismiss"
    action=${() => command("config", { update: "conflicts", updates: [update] })}
  >
    <p>The data stays as it is, and the conflict is closed.</p>
  <//>`;
  const cli = (verb) => html`<code>millpond region conflicts ${verb} ${id}</code>`;
  const page = (it) => {
    const facts = {
      Kind: KINDS[it.kind] ?? it.kind,
      State: it.state,
      Topics: some(it.topics),
      Detected: time(it.detectedMs),
      ...(it.groups?.length > 0 && { "Offsets of": some(it.groups) }),
    };
    const isCut = it.parts || it.most > LISTED_MAX;
    return html`<p class="mono">${id}</p>
      <${Facts} of=${facts} />
      ${it.reason && html`<${Notice} tone="warn">${it.reason}<//>`}
      ${it.state === "open" && html`<p>To repeat what has lost, run ${cli("apply")}.</p>`}
      ${isCut && html`<${Notice}>It is too large for this page. See ${cli("show")}.<//>`}
      <${Contents} conflict=${it} />`;
  };
  const isOpen = ["open", "applying"].includes(state.data?.state);
  return html`<${Title} text="Conflict" parent="Regions">${isOpen && dismiss}<//>
    <${Loaded} state=${state}>${page}<//>`;
}
