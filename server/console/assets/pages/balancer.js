// The balancer: the load of each core, the copies under way, and each step with its reason.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { bytes, duration, percent, time } from "../lib/format.js";
import { Badge, Button, Facts, Loaded, Section, Table, Title } from "../lib/ui.js";

/** A part of the time of one core. */
export const Load = ({ of }) =>
  html`<meter min="0" max="1" high="0.7" optimum="0" value=${of} aria-hidden="true" /> ${percent(of)} `;

function State({ status: { mode, isObserving } }) {
  if (mode === "off") return html`<${Badge} tone="warn">paused<//>`;
  return html`<${Badge} tone="good">${isObserving ? "observing" : "running"}<//>`;
}

const STEPS = [
  ["For", (it) => it.name],
  ["Step", (it) => (it.isRefusal ? html`<${Badge} tone="warn">${it.action}<//>` : it.action)],
  ["Reason", (it) => it.reason],
];
const NODES = [
  ["Node", (it) => it.node],
  [
    "Load of each core",
    (it) =>
      it.silentMs > 0
        ? html`<${Badge} tone="bad">silent for ${duration(it.silentMs)}<//>`
        : it.cores.map((load) => html`<${Load} of=${load} />`),
  ],
  ["Free disk", (it) => bytes(it.freeBytes), "number"],
];
const COPIES = [
  ["Of", (it) => it.name],
  ["To node", (it) => it.to],
  ["Left", (it) => `${bytes(it.bytesLeft)} of ${bytes(it.bytes)}`, "number"],
  ["Time left", (it) => duration(it.msLeft), "number"],
];

function Status({ status: it }) {
  const facts = {
    State: html`<${State} status=${it} />`,
    "Automatic splits": it.splits ? `when busy, or at ${bytes(it.splitBytes)}` : "off",
    "A core is busy from": `${it.busyPercent} %`,
    "A silent node is replaced after": duration(it.repairAfterMs),
  };
  const section = (title, rows, columns, empty) =>
    html`<${Section} title=${title}>
      <${Table} label=${title} rows=${rows} columns=${columns} empty=${empty} />
    <//>`;
  const begun = ["Begun", (step) => time(Date.parse(step.time.$date))];
  return html`<${Facts} of=${facts} />
    ${section("Nodes", it.nodes, NODES, "The first reports come within ten seconds.")}
    ${it.copies.length > 0 && section("Copies", it.copies, COPIES)}
    ${section("Plan", it.plan, STEPS, "Nothing needs to change.")}
    ${section("Last steps", it.history, [begun, ...STEPS], "There were none under this leader.")}`;
}

export function Balancer() {
  const send = (name, signal) => command("admin", { [name]: 1 }, signal);
  const state = useData((signal) => send("balancerStatus", signal), [], { isLive: true });
  const [label, name] =
    state.data?.mode === "off" ? ["Resume", "balancerStart"] : ["Pause", "balancerStop"];
  return html`<${Title} text="Balancer">
      ${state.data && html`<${Button} label=${label} action=${() => send(name)} />`}
    <//>
    <${Loaded} state=${state}>${(status) => html`<${Status} status=${status} />`}<//>`;
}
