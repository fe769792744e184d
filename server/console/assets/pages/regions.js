// The regions as this one sees them: contact and lag, the homes, and the conflicts.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { count, millis, plural, some } from "../lib/format.js";
import { link } from "../lib/route.js";
import { Action, Badge, Field, Loaded, Notice, Section, Table, Title } from "../lib/ui.js";
import { Conflict, Conflicts } from "./conflicts.js";

/** The lag from which a region needs attention, as in `millpond region status`. */
const LAG_MS_MAX = 30_000;
/** The size of the map, and the radius of a region on it. */
const [WIDTH, HEIGHT, RADIUS] = [560, 340, 50];

export const loadRegions = (signal) => command("admin", { regionStatus: 1 }, signal);

/** Returns the tone and the text of a region's state. */
function stateOf(region, status) {
  if (region.lost) return ["bad", "lost"];
  if (region.name === status.region) return [status.hasLease ? "good" : "bad", "this region"];
  if (!region.reachable) return ["warn", "unreachable"];
  return region.lagMs > LAG_MS_MAX ? ["warn", "behind"] : ["good", "up"];
}

function problemOf({ problem, movingFrom, copying }) {
  if (problem) return problem;
  if (movingFrom) return `moving from ${movingFrom}`;
  return copying.length > 0 ? `${some(copying)} must still copy the history` : null;
}

/** Returns the problems of the regions, as the overview lists them: `[tone, summary, advice]`. */
export function regionProblems(status) {
  if (!status.region) return [];
  const see = html`See <a href="#/regions">Regions</a>.`;
  const advice = {
    lost: "Its homes move to another region. Restart it, or repair its network.",
    unreachable: "Check the network between the regions.",
    behind: "A failover would turn the writes that it lacks into conflicts.",
  };
  const problems = status.regions
    .map((region) => [region.name, stateOf(region, status)[1]])
    .filter(([, state]) => advice[state])
    .map(([name, state]) => [
      "warn",
      `the region ${name} is ${state}`,
      html`${advice[state]} ${see}`,
    ]);
  if (!status.hasLease) {
    const summary = "this region has no contact with a majority of the regions";
    problems.unshift(["bad", summary, html`It accepts no writes as a home. ${see}`]);
  }
  const troubled = [...status.topics.filter(problemOf).map((it) => it.name), ...status.leftOut];
  if (troubled.length > 0)
    problems.push(["warn", `the replication of ${some(troubled)} is incomplete`, see]);
  return problems;
}

/** Draws the regions on an ellipse, with a line from this one to each other. */
function RegionMap({ status }) {
  const { regions, topics } = status;
  const own = regions.findIndex((it) => it.name === status.region);
  const place = (index) => {
    const angle = (2 * Math.PI * (index - own)) / regions.length;
    const [across, down] = [WIDTH / 2 - RADIUS - 4, HEIGHT / 2 - RADIUS - 4];
    return [WIDTH / 2 - across * Math.cos(angle), HEIGHT / 2 - down * Math.sin(angle)];
  };
  const line = (region, index) => {
    const [[x1, y1], [x2, y2]] = [place(own), place(index)];
    const [x, y] = [(x1 + x2) / 2, (y1 + y2) / 2];
    return html`<g class=${stateOf(region, status)[0]}>
      <line x1=${x1} y1=${y1} x2=${x2} y2=${y2} class=${region.reachable ? "" : "broken"} />
      <text x=${x} y=${y - 4}>${region.reachable ? millis(region.roundTripMs) : "no contact"}</text>
      <text x=${x} y=${y + 14}>lag ${count(region.lagRecords)}</text>
    </g>`;
  };
  const circle = (region, index) => {
    const [[x, y], [tone, state]] = [place(index), stateOf(region, status)];
    const homes = topics.filter((it) => it.mode !== "active" && it.home === region.name);
    return html`<g class=${tone}>
      <circle cx=${x} cy=${y} r=${RADIUS} />
      <text x=${x} y=${y - 12} class="name">${region.name}</text>
      <text x=${x} y=${y + 6}>${state}</text>
      <text x=${x} y=${y + 23}>${plural(homes.length, "home")}</text>
    </g>`;
  };
  const label = regions.map((it) => `${it.name}: ${stateOf(it, status)[1]}`).join(", ");
  return html`<svg class="regions" viewBox="0 0 ${WIDTH} ${HEIGHT}" role="img" aria-label=${label}>
    ${regions.map((it, index) => index !== own && line(it, index))}${regions.map(circle)}
  </svg>`;
}

function Switchover({ status, topic, home }) {
  const targets = status.regions.filter((it) => !it.lost && it.name !== home);
  return html`<${Action}
    label="Switch over"
    name=${`Switch over ${topic ?? "all homes"}`}
    action=${({ to }) => command("admin", { switchover: to, topic })}
  >
    <${Field} label="New home" name="to" options=${targets.map((it) => [it.name, it.name])} />
    <p>No write is lost. Writes pause until the new home has caught up.</p>
  <//>`;
}

/** Returns what moves together: each pattern, and each other topic with its projections. */
function groupsOf({ patterns, topics }) {
  const leaders = [
    ...patterns.map((it) => ({ ...it, name: it.pattern })),
    ...topics.filter((it) => !it.partOf && it.name !== "config.conflicts"),
  ];
  const members = (name) => topics.filter((it) => (it.partOf ?? it.name) === name);
  return leaders.map((it) => ({ ...it, members: members(it.name) }));
}

function Homes({ status }) {
  const lagOf = ({ members }) => {
    const all = members.flatMap((it) => it.lag);
    const of = ({ name }) => all.reduce((n, it) => n + (it.region === name ? it.records : 0), 0);
    return all.length > 0 ? Math.max(...status.regions.map(of)) : null;
  };
  const state = ({ members }) => {
    const troubled = members.find(problemOf);
    return troubled
      ? html`<${Badge} tone="warn">${troubled.name}<//> ${problemOf(troubled)}`
      : html`<${Badge} tone="good">ok<//>`;
  };
  const move = ({ name, mode, home }) =>
    mode !== "active" && html`<${Switchover} status=${status} topic=${name} home=${home} />`;
  const columns = [
    ["Name", (it) => it.collection ?? it.name],
    ["Covers", (it) => some(it.members.map((member) => member.collection ?? member.name))],
    ["Mode", (it) => it.mode],
    ["Home", (it) => (it.mode === "active" ? "all regions" : it.home)],
    ["Lag", (it) => count(lagOf(it)), "number"],
    ["State", state],
    ["Actions", move],
  ];
  const empty = "Nothing is replicated. Begin with `millpond region replicate`.";
  return html`<${Table}
    label="Homes"
    rows=${groupsOf(status)}
    columns=${columns}
    empty=${empty}
  />`;
}

function Status({ status }) {
  if (!status.region) {
    return html`<${Notice}>
      This cluster is not a region. Make it one with <code>millpond region add</code>.
    <//>`;
  }
  const other = (format) => (it) => format(it.name === status.region ? {} : it);
  const state = ([tone, text]) => html`<${Badge} tone=${tone}>${text}<//>`;
  const columns = [
    ["Region", (it) => it.name],
    ["State", (it) => state(stateOf(it, status))],
    ["Round trip", other((it) => millis(it.reachable ? it.roundTripMs : null)), "number"],
    ["Lag in records", other((it) => count(it.lagRecords)), "number"],
    ["Lag in time", other((it) => millis(it.lagMs)), "number"],
    ["Addresses", (it) => some(it.addresses)],
  ];
  const notice = ([tone, text]) =>
    html`<${Notice} tone=${tone}>${text[0].toUpperCase() + text.slice(1)}.<//>`;
  return html`${regionProblems(status).map(notice)}
    <${RegionMap} status=${status} />
    <${Table} label="Regions" rows=${status.regions} columns=${columns} />
    <p class="muted">The lag of a region is what it lacks of the writes of ${status.region}.</p>
    <${Section} title="Homes" actions=${html`<${Switchover} status=${status} />`}>
      <${Homes} status=${status} />
    <//>
    <${Section} title="Open conflicts">
      <${Conflicts} linkTo=${(id) => link(["regions", id])} />
    <//>`;
}

function Overview() {
  const state = useData(loadRegions, [], { isLive: true });
  return html`<${Title} text="Regions" />
    <${Loaded} state=${state}>${(status) => html`<${Status} status=${status} />`}<//>`;
}

export const Regions = ({ path: [id] }) =>
  id ? html`<${Conflict} id=${id} />` : html`<${Overview} />`;
