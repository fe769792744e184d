// Capacity: the nodes that are wanted, the history of load with its forecast, and the first limit.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { Chart } from "../lib/chart.js";
import { bytes, compact, count, time } from "../lib/format.js";
import { setParameters } from "../lib/route.js";
import { Badge, Facts, Field, Loaded, Section, Table, Title } from "../lib/ui.js";

const SPANS = [
  ["86400", "24 hours"],
  ["3600", "1 hour"],
  ["604800", "7 days"],
  ["2592000", "30 days"],
  ["31536000", "1 year"],
];

const cores = (load) => (load == null ? compact(load) : `${compact(load)} cores`);
const AMOUNTS = { cpu: cores, disk: bytes, network: (it) => `${bytes(it)}/s`, partitions: count };
const date = (value) => (value ? time(Date.parse(value.$date)) : "not in two years");

const DECISIONS = [
  ["Time", (it) => date(it._id)],
  ["Nodes", (it) => it.nodes, "number"],
  ["Wanted", (it) => it.nodesWanted, "number"],
  ["Load", (it) => cores(it.inputs?.loadNow), "number"],
  ["Forecast", (it) => cores(it.inputs?.forecast), "number"],
  ["Reason", (it) => it.reason],
];
const LIMITS = [
  ["Resource", (it) => it.resource],
  ["Peak", (it) => AMOUNTS[it.resource](it.used), "number"],
  ["Limit", (it) => AMOUNTS[it.resource](it.max), "number"],
  ["Likely", (it) => (it.used > it.max ? html`<${Badge} tone="warn">now<//>` : date(it.likely))],
  ["Earliest", (it) => (it.used > it.max ? "now" : date(it.earliest))],
];
const PERIODS = [
  ["Time", (it) => date(it.time)],
  ["Nodes", (it) => count(it.nodes), "number"],
  ["Load", (it) => cores(it.load), "number"],
  ["Disk", (it) => bytes(it.storedBytes), "number"],
];

function forecastOf({ inputs, historyDays }) {
  if (!inputs) return compact(null);
  if (inputs.forecast == null) return `needs 14 days of history; there are ${compact(historyDays)}`;
  const unused = ", not used: it did not beat reactive scaling last week";
  return cores(inputs.forecast) + (inputs.forecastIsTrusted ? "" : unused);
}

function Status({ status: it }) {
  const isDegraded = it.inputs?.health === "degraded";
  const tone = it.nodesWanted > it.nodes || isDegraded ? "warn" : "good";
  const facts = {
    Scaling: it.mode,
    Nodes: count(it.nodes) + (isDegraded ? ", but not all respond" : ""),
    Wanted: html`${it.nodesWanted && html`<${Badge} tone=${tone}>${it.nodesWanted}<//>`} ${it.reason}`,
    Load: cores(it.inputs?.loadNow),
    Forecast: forecastOf(it),
  };
  return html`<${Facts} of=${facts} />`;
}

function History({ history, seconds, plan }) {
  const chart = (title, lines, format, isBytes) =>
    html`<${Chart} ...${{ title, history, seconds, lines, format, isBytes }} />`;
  return html`<${Section} title="History">
      <div class="charts">
        ${chart("Busy cores", { Load: "load", "Forecast, an hour ahead": "forecast" }, compact)}
        ${chart("Nodes", { Members: "nodes", Wanted: "nodesWanted" }, count)}
        ${chart("Disks", { Used: "storedBytes" }, bytes, true)}
        ${chart("Clients", { In: "bytesIn", Out: "bytesOut" }, AMOUNTS.network, true)}
      </div>
    <//>
    <${Plan} state=${plan} />
    <${Section} title="Decisions">
      <${Table} label="Decisions" rows=${history.decisions} columns=${DECISIONS} empty="There were none." />
    <//>`;
}

function Plan({ state: { data, error } }) {
  if (!data) return error && html`<p class="muted">No plan: ${error.message}.</p>`;
  return html`<${Section} title="Limits">
      <${Table} label="Limits" rows=${data.limits} columns=${LIMITS} />
    <//>
    <${Section} title="The months ahead">
      <${Table} label="The months ahead" rows=${data.periods} columns=${PERIODS} />
    <//>`;
}

export function Capacity({ parameters: { span } }) {
  const seconds = Number((SPANS.find(([it]) => it === span) ?? SPANS[0])[0]);
  const ask = (fields, inputs, isLive) =>
    useData((signal) => command("admin", fields, signal), inputs, { isLive });
  const status = ask({ scalingStatus: 1 }, [], true);
  const history = ask({ loadHistory: 1, spanMs: seconds * 1000 }, [seconds], seconds <= 86400);
  const plan = ask({ capacityPlan: 1 }, [], false);
  const onChange = (event) => setParameters({ span: event.target.value });
  return html`<${Title} text="Capacity">
      <${Field} label="Show the last" options=${SPANS} value=${seconds} onChange=${onChange} />
    <//>
    <${Loaded} state=${status}>${(it) => html`<${Status} status=${it} />`}<//>
    <${Loaded} state=${history}>${(it) => html`<${History} history=${it} ...${{ seconds, plan }} />`}<//>`;
}
