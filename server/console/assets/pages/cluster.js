// The nodes, the placement of replicas on them, and the moves that are under way.

import { html } from "../lib/html.js";
import { call, useData } from "../lib/api.js";
import { bytes, count, plural } from "../lib/format.js";
import { link } from "../lib/route.js";
import {
  Action,
  Badge,
  Button,
  Facts,
  Form,
  Loaded,
  Notice,
  Opener,
  Section,
  Table,
  Title,
} from "../lib/ui.js";

function State({ node: { isUp, state, leadsWithOthers } }) {
  if (!isUp)
    return html`<${Badge} tone="bad">${state === "leaving" ? "down, leaving" : "down"}<//>`;
  if (state === "in") return html`<${Badge} tone="good">up<//>`;
  return html`<${Badge} tone="warn"
    >${state === "drained" && leadsWithOthers ? "draining" : state}<//
  >`;
}

function Disk({ node: { id, disk } }) {
  if (!disk) return "–";
  return html`<meter
      aria-label="Used disk space of node ${id}"
      value=${1 - disk.free / disk.total}
      high="0.85"
      optimum="0"
      low="0.85"
    />
    ${bytes(disk.free)} free`;
}

/** The table of nodes, with `extra` columns. */
export function Nodes({ cluster, extra = [] }) {
  const columns = [
    ["Node", (node) => node.id],
    ["State", (node) => html`<${State} node=${node} />`],
    ["Address", (node) => `${node.host}:${node.port}${node.rack && ` in ${node.rack}`}`, "nowrap"],
    ["Release", (node) => node.release || "–", "nowrap"],
    ["Replicas", (node) => count(node.replicas), "number"],
    ["Leads", (node) => count(node.isUp ? node.leads : null), "number"],
    ["Disk", (node) => html`<${Disk} node=${node} />`, "nowrap"],
  ];
  return html`<${Table}
    label="Nodes"
    rows=${cluster.nodes}
    columns=${[...columns, ...extra]}
    keyOf=${(node) => node.id}
  />`;
}

function NodeActions({ node: { id, state, replicas } }) {
  const change = (action) => () => call("cluster/node", { node: id, action });
  const confirm = `node ${id}`;
  return html`<div class="actions">
    ${
      state === "in"
        ? html`<${Action} label="Drain" name="Drain node ${id}" action=${change("drain")}>
            <p>
              Other nodes take over the partitions that it leads. It keeps its replicas, and returns
              to service when it starts again. Before you stop it, check with${" "}
              <code>millpond node can-stop ${id}</code> that the others keep a majority.
            </p>
          <//>`
        : html`<${Button}
            label="Return"
            name="Return node ${id} to service"
            action=${change("return")}
          />`
    }
    ${
      state !== "leaving" &&
      html`<${Action}
        label="Decommission"
        name="Decommission node ${id}"
        confirm=${confirm}
        action=${change("decommission")}
      >
        <p>
          Its ${plural(replicas, "replica")} move to other nodes. When none is left, you can remove
          the node.
        </p>
      <//>`
    }
    ${
      state === "leaving" &&
      replicas === 0 &&
      html`<${Action}
        label="Remove"
        name="Remove node ${id}"
        confirm=${confirm}
        action=${change("remove")}
      >
        <p>The cluster forgets the node. It cannot return with its data directory.</p>
      <//>`
    }
  </div>`;
}

function Rebalance({ close }) {
  const state = useData(() => call("cluster/rebalance", { dryRun: true }), []);
  const change = ([before, after]) => `${count(before)} → ${count(after)}`;
  const columns = [
    ["Node", (load) => load.node],
    ["Replicas", (load) => change(load.replicas), "number"],
    ["Preferred leaders", (load) => change(load.leads), "number"],
  ];
  return html`<${Form}
    submit="Rebalance"
    close=${close}
    action=${() => call("cluster/rebalance", { dryRun: false })}
  >
    <${Loaded} state=${state}>
      ${({ moves, leaders, loads }) =>
        html` <p>
            ${
              moves + leaders
                ? `This moves ${plural(moves, "replica")} and changes ${plural(leaders, "leader")}. All topics stay available.`
                : "The nodes are balanced, so nothing will move."
            }
          </p>
          <${Table} label="Load before and after" rows=${loads} columns=${columns} />`}
    <//>
  <//>`;
}

function Moves() {
  const state = useData((signal) => call("cluster/moves", {}, signal), [], { isLive: true });
  const columns = [
    [
      "Topic",
      (move) => html`<a href=${link(["topics", move.topic, "partitions"])}>${move.topic}</a>`,
    ],
    ["Partition", (move) => move.partition, "number"],
    ["From nodes", (move) => move.from.join(", ")],
    ["To nodes", (move) => move.to.join(", ")],
  ];
  return html`<${Loaded} state=${state}>
    ${({ moves, count: total }) =>
      html` ${total > 0 && html`<${Notice}>${plural(total, "partition")} still to move.<//>`}
        <${Table}
          label="Moves"
          rows=${moves}
          columns=${columns}
          empty="No replica is being moved."
        />`}
  <//>`;
}

/** What remains to be done of an upgrade, if one is under way. */
function Upgrade({ cluster: { nodes, version } }) {
  const newest = Math.max(...nodes.map((node) => node.versionMax));
  if (newest <= version) return null;
  const behind = nodes.filter((node) => node.versionMax < newest).length;
  if (behind)
    return html`<${Notice}>
      An upgrade is under way: ${plural(behind, "node")} still to restart.
    <//>`;
  return html`<${Notice}>
    All nodes run the new release. When you no longer need the way back, run
    ${" "}<code>millpond cluster upgrade finalize</code>.
  <//>`;
}

export function Cluster() {
  const state = useData((signal) => call("cluster", {}, signal), [], { isLive: true });
  const hasPeers = state.data?.nodes.length > 1;
  const extra = hasPeers ? [["Actions", (node) => html`<${NodeActions} node=${node} />`]] : [];
  return html`<${Title} text="Cluster">
      ${hasPeers && html`<${Opener} label="Rebalance">${(close) => html`<${Rebalance} close=${close} />`}<//>`}
    <//>
    <${Loaded} state=${state}>
      ${(cluster) =>
        html` <${Facts}
            of=${{
              Partitions: count(cluster.partitions),
              "Without a leader": count(cluster.leaderless.count),
              "Under-replicated": count(cluster.underReplicated.count),
              "Leader of the catalog": cluster.controller ? `node ${cluster.controller}` : "none",
              "Cluster version": cluster.version,
              Id: html`<code>${cluster.id}</code>`,
            }}
          />
          <${Upgrade} cluster=${cluster} />
          <${Nodes} cluster=${cluster} extra=${extra} />
          ${
            hasPeers
              ? html`<${Section} title="Moves"><${Moves} /><//>`
              : html`<p class="muted">
                  To add a node, start it with <code>millpond serve --join</code>.
                </p>`
          }`}
    <//>`;
}
