// The health of the cluster, what needs attention, and its key metrics over time.

import { html } from "../lib/html.js";
import { call, useData } from "../lib/api.js";
import { Chart, SpanSelect, spanOf } from "../lib/chart.js";
import { bytes, compact, count, millis, percent, plural, rate, sentence } from "../lib/format.js";
import { link } from "../lib/route.js";
import { Loaded, Notice, Section, Table, Title, TopicLinks } from "../lib/ui.js";
import { Nodes } from "./cluster.js";
import { loadRegions, regionProblems } from "./regions.js";

/** The used share from which a disk needs attention. */
const DISK_WARNING = 0.85;

/** Returns the problems of a cluster, the worst first: `[tone, summary, advice]`. */
function problemsOf({ nodes, leaderless, underReplicated }) {
  const problems = [];
  const topics = (of) => html`Topics: <${TopicLinks} names=${of.topics} />`;
  if (leaderless.count) {
    const summary = `${plural(leaderless.count, "partition")} cannot be read or written`;
    problems.push([
      "bad",
      summary,
      html`They have no leader until most of their replicas run. ${topics(leaderless)}`,
    ]);
  }
  for (const { id, damaged } of nodes.filter((node) => node.damaged.length))
    problems.push([
      "bad",
      `node ${id} has damaged data`,
      html`Check its disk. What has no other replicas must be restored from a backup.
      ${topics({ topics: [...new Set(damaged)] })}`,
    ]);
  const enlarge = "Enlarge it, or shorten the retention of topics.";
  for (const { id, isUp, disk } of nodes) {
    if (disk?.isFull)
      problems.unshift(["bad", `the disk of node ${id} is full`, `It refuses writes. ${enlarge}`]);
    else if (!isUp)
      problems.push([
        "warn",
        `node ${id} is down`,
        "Restart it with its data directory, or repair its network.",
      ]);
    else if (!disk)
      problems.push([
        "warn",
        `this node cannot reach node ${id}`,
        "Check the network between them.",
      ]);
  }
  if (underReplicated.count) {
    const summary = `a replica is missing or behind in ${plural(underReplicated.count, "partition")}`;
    problems.push([
      "warn",
      summary,
      html`Replicas catch up by themselves once their node runs. ${topics(underReplicated)}`,
    ]);
  }
  for (const { id, disk } of nodes) {
    const used = disk && !disk.isFull ? 1 - disk.free / disk.total : 0;
    if (used > DISK_WARNING)
      problems.push(["warn", `the disk of node ${id} is ${percent(used)} full`, enlarge]);
  }
  return problems;
}

function Health({ cluster, regions: { data, error } }) {
  const problems = [...problemsOf(cluster), ...(data ? regionProblems(data) : [])];
  if (error && !problems.length)
    problems.push(["warn", "the state of the regions is unknown", sentence(error.message)]);
  problems.sort(([one], [other]) => (other === "bad") - (one === "bad"));
  if (!problems.length && !data) return html`<${Loaded} state=${{}} />`;
  if (!problems.length) {
    const nodes =
      cluster.nodes.length === 1 ? "the node is" : `all ${cluster.nodes.length} nodes are`;
    return html`<${Notice} tone="good headline"
      >Healthy: ${nodes} up, and all ${count(cluster.partitions)} partitions are available.<//
    >`;
  }
  const [[tone, summary]] = problems;
  const item = ([, text, advice]) =>
    html`<li><b>${text[0].toUpperCase() + text.slice(1)}.</b> ${advice}</li>`;
  return html`<${Notice} tone="${tone} headline">
      ${tone === "bad" ? `Failing: ${summary}.` : `Needs attention: ${summary}, but all partitions are available.`}
    <//>
    <ul class="problems" aria-label="What needs attention">
      ${problems.map(item)}
    </ul>`;
}

const byteRate = (value) => (value === undefined ? bytes(value) : `${bytes(value)}/s`);

const CHARTS = [
  { title: "Records", lines: { Produced: "recordsIn", Consumed: "recordsOut" }, format: rate },
  {
    title: "Document requests",
    lines: { Writes: "documentWrites", Reads: "documentReads" },
    format: rate,
  },
  {
    title: "Client traffic",
    lines: { In: "bytesIn", Out: "bytesOut" },
    format: byteRate,
    isBytes: true,
  },
  {
    title: "Latency, 99th percentile",
    lines: { Writes: "writeMs", Queries: "queryMs" },
    format: millis,
  },
  { title: "Consumer lag", lines: { Records: "lag" }, format: compact },
  {
    title: "CPU and disk of the fullest node",
    lines: { CPU: "cpu", Disk: "disk" },
    format: percent,
    top: 1,
  },
];

function Activity({ activity, seconds }) {
  const named =
    (page) =>
    ([name]) =>
      html`<a href=${link([page, name])}>${name}</a>`;
  return html` ${activity.missing.length > 0 && html`<p class="muted">The charts lack node ${activity.missing.join(", ")}.</p>`}
    <div class="charts">
      ${CHARTS.map((chart) => html`<${Chart} history=${activity} seconds=${seconds} ...${chart} />`)}
    </div>
    <div class="columns">
      <${Section} title="Busiest topics">
        <${Table}
          label="Busiest topics"
          rows=${activity.topics.slice(0, 5)}
          empty="No topic is being written to."
          columns=${[
            ["Topic", named("topics")],
            ["Records", ([, value]) => rate(value), "number"],
          ]}
        />
      <//>
      <${Section} title="Groups that lag">
        <${Table}
          label="Groups that lag"
          rows=${activity.lags.slice(0, 5)}
          empty="No consumer group lags."
          columns=${[
            ["Group", named("groups")],
            ["Lag", ([, value]) => count(value), "number"],
          ]}
        />
      <//>
    </div>`;
}

export function Overview({ parameters }) {
  const seconds = spanOf(parameters);
  const cluster = useData((signal) => call("cluster", {}, signal), [], { isLive: true });
  const regions = useData(loadRegions, [], { isLive: true });
  const wanted = { seconds, topics: true, lags: true };
  const activity = useData((signal) => call("cluster/activity", wanted, signal), [seconds], {
    isLive: true,
  });
  if (cluster.error?.status === 403) {
    return html`<${Title} text="Overview" />
      <${Notice}>
        The overview needs the right <code>describe</code> on the cluster. Your
        <a href="#/topics">topics</a> and <a href="#/collections">collections</a> have their own
        pages.
      <//>`;
  }
  return html`<${Title} text="Overview" />
    <${Loaded} state=${cluster}
      >${(data) => html`<${Health} cluster=${data} regions=${regions} />`}<//
    >
    <${Section} title="Activity" actions=${html`<${SpanSelect} seconds=${seconds} />`}>
      <${Loaded} state=${activity}
        >${(data) => html`<${Activity} activity=${data} seconds=${seconds} />`}<//
      >
    <//>
    ${cluster.data && html`<${Section} title="Nodes"><${Nodes} cluster=${cluster.data} /><//>`}`;
}
