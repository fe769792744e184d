// The shards of a collection in the order of their keys, with their sizes and loads.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { bytes, count } from "../lib/format.js";
import { Badge, Button, Loaded, Notice, Table } from "../lib/ui.js";
import { Load } from "./balancer.js";

const bound = (document) => Object.values(document).map(part).join(", ");

function part(value) {
  if (value?.$minKey) return "min";
  return value?.$maxKey ? "max" : (value?.$oid ?? JSON.stringify(value));
}

export function Shards({ namespace }) {
  async function load(signal) {
    const listed = await command("admin", { listChunks: namespace }, signal);
    // The loads need a right on the cluster.
    const status = await command("admin", { balancerStatus: 1 }, signal).catch(() => null);
    return { ...listed, loads: status && new Map(status.busiest.map((it) => [it.group, it.load])) };
  }
  const state = useData(load, [namespace], { isLive: true });
  function view({ chunks, handovers, loads }) {
    const split = (it) => () => command("admin", { split: namespace, chunk: it.number });
    const columns = [
      ["Shard", (it) => html`${it.number} ${it.state !== "serving" && html`<${Badge}>${it.state}<//>`}`],
      ["From", (it) => bound(it.min)],
      ["To", (it) => bound(it.max)],
      ["Node and core", (it) => `${it.leader} / ${it.core}`],
      ["Replicas", (it) => `${it.replicas.join(", ")}${it.zone ? ` in zone ${it.zone}` : ""}`],
      ["Documents", (it) => count(it.count), "number"],
      ["Size", (it) => bytes(it.size), "number"],
      ["Load", (it) => loads && html`<${Load} of=${loads.get(it.group) ?? 0} />`],
      [
        "Actions",
        (it) =>
          it.state === "serving" &&
          html`<${Button} label="Split" name=${`Split shard ${it.number}`} action=${split(it)} />`,
      ],
    ];
    const failure = handovers.at(-1)?.failure;
    return html`${failure && html`<${Notice} tone="warn">The last change was undone: ${failure}<//>`}
      <${Table} label="Shards" rows=${chunks} columns=${columns} />`;
  }
  return html`<${Loaded} state=${state}>${view}<//>`;
}
