// Consumer groups: their lag, its cause, and resets of their offsets.

import { html, useRef, useState } from "../lib/html.js";
import { call, useAction, useData } from "../lib/api.js";
import { Chart, SpanSelect, spanOf } from "../lib/chart.js";
import {
  compact,
  count,
  duration,
  localTime,
  parseTime,
  plural,
  rate,
  some,
  sum,
  zone,
} from "../lib/format.js";
import { go, link } from "../lib/route.js";
import {
  Action,
  Badge,
  Facts,
  Failure,
  Field,
  Form,
  Loaded,
  NameFilter,
  Notice,
  Opener,
  Section,
  Table,
  Title,
  TopicLinks,
  selectionOf,
  submitted,
} from "../lib/ui.js";

/** Rates are those of about the last minute, and need 12 s: consumers commit every 5 s by default. */
const WINDOW_MS = 60_000;
const WINDOW_MS_MIN = 12_000;
/** Commits come in steps, so a smaller surplus of speed is noise. */
const CATCH_UP_MARGIN = 1.25;

const State = ({ state }) =>
  html`<${Badge} tone=${{ stable: "good", empty: "" }[state] ?? "warn"}>${state}<//>`;
/** Kafka writes a slash before the address. */
const hostOf = ({ host }) => host.replace(/^\//, "");
const nameOf = ({ topic, partition }) => `${topic}-${partition}`;

function List({ parameters }) {
  const selection = selectionOf(parameters);
  const state = useData((signal) => call("groups", selection, signal), [selection], {
    isLive: true,
  });
  const columns = [
    ["Name", (group) => html`<a href=${link(["groups", group.name])}>${group.name}</a>`, "name"],
    ["Lag", (group) => count(group.lag), "number"],
    ["State", (group) => html`<${State} state=${group.state} />`],
    ["Members", (group) => count(group.members), "number"],
    ["Topics", (group) => html`<${TopicLinks} names=${group.topics} />`, "name"],
  ];
  const empty = selection.filter
    ? "No group has this in its name."
    : "There are no consumer groups yet.";
  return html`<${Title} text="Consumer groups" />
    <div class="bar"><${NameFilter} label="Filter groups" value=${selection.filter} /></div>
    <${Loaded} state=${state}>
      ${({ rows, total }) => html`<${Table} label="Consumer groups" rows=${rows} columns=${columns} page=${selection.page} total=${total} empty=${empty} />`}
    <//>`;
}

/** Adds its owner to each offset of a group, and the rates since the oldest of the `earlier` loads. */
function analyse(group, earlier, now) {
  const owned = (member) =>
    member.owned.flatMap(([topic, all]) =>
      all.map((partition) => [nameOf({ topic, partition }), member]),
    );
  const owners = new Map(group.members.flatMap(owned));
  const then = new Map(earlier?.offsets.map((it) => [nameOf(it), it]));
  const seconds =
    earlier && now - earlier.at >= WINDOW_MS_MIN ? (now - earlier.at) / 1000 : undefined;
  const offsets = group.offsets.map((it) => {
    const old = seconds && then.get(nameOf(it));
    const speed = (field) => (old ? Math.max(0, it[field] - old[field] || 0) / seconds : undefined);
    const isStuck = Boolean(old) && old.lag > 0 && it.committed === old.committed;
    return {
      ...it,
      owner: owners.get(nameOf(it)),
      produced: speed("end"),
      consumed: speed("committed"),
      isStuck,
    };
  });
  const total = (field) => (seconds ? sum(offsets.map((it) => it[field] ?? 0)) : undefined);
  const lag = sum(offsets.map((it) => it.lag ?? 0));
  offsets.sort((a, b) => (b.lag ?? 0) - (a.lag ?? 0));
  return {
    ...group,
    offsets,
    lag,
    seconds,
    produced: total("produced"),
    consumed: total("consumed"),
  };
}

/** Describes the change of the lag in about the last minute of its history. */
function trendOf({ series: { time, lag } }) {
  const first = time.findIndex((at) => at >= time.at(-1) - WINDOW_MS);
  if (first < 0 || first === time.length - 1) return "";
  return ` Its lag was ${count(lag[first])} ${duration(time.at(-1) - time[first])} ago.`;
}

/** Points out the partitions with records whose lag is unknown. */
function Uncommitted({ offsets }) {
  const unknown = offsets.filter((it) => it.committed === undefined && it.records > 0);
  if (!unknown.length) return null;
  return html`<${Notice} tone="warn">
    The group has committed no offset in ${some(unknown.map(nameOf))}. So the lag omits up to
    ${plural(sum(unknown.map((it) => it.records)), "record")}.
  <//>`;
}

/** Returns the tone and the text that explain the lag of an analysed group. */
function diagnose({ offsets, members, state, lag, seconds, produced, consumed }, trend) {
  if (!lag)
    return [
      "good",
      "The group has consumed all records of the partitions in which it has an offset.",
    ];
  const behind = `The group is ${plural(lag, "record")} behind`;
  const lagging = offsets.filter((it) => it.lag > 0);
  const [stuck, unowned] = [
    lagging.filter((it) => it.isStuck && it.owner),
    lagging.filter((it) => !it.owner && !it.consumed),
  ];
  if (lagging.every((it) => it.lag === 1))
    return [
      "",
      `${behind}, one in each partition. These can be markers of transactions, which consumers never receive.`,
    ];
  if (!members.length && !consumed)
    return ["warn", `${behind}, because it has no members: no consumer of it is running.`];
  if (members.length && state !== "stable")
    return ["warn", `${behind}. It is rebalancing, and its members may have paused.`];
  if (members.length && unowned.length)
    return ["warn", `${behind}. No member is assigned to ${some(unowned.map(nameOf))}.`];
  if (!seconds) return ["", `${behind}.${trend} Its speed is being measured…`];
  if (stuck.length) {
    const clients = some([
      ...new Set(stuck.map(({ owner }) => `${owner.client || owner.id} on ${hostOf(owner)}`)),
    ]);
    const fact = `${clients} has committed nothing in ${some(stuck.map(nameOf))} for ${duration(seconds * 1000)}`;
    return ["warn", `${behind}, because ${fact}. The consumer may be stuck on the next record.`];
  }
  const rates = `records arrive at ${rate(produced)}, and it consumes ${rate(consumed)}`;
  if (lag < consumed * 10)
    return ["good", `${behind}, which is less than 10 s of its work: ${rates}.`];
  if (consumed > produced * CATCH_UP_MARGIN)
    return [
      "",
      `${behind} and catching up, in about ${duration((lag / (consumed - produced)) * 1000)}: ${rates}.`,
    ];
  const advice =
    members.length < offsets.length
      ? "More members would share the work."
      : "Each member has one partition: add partitions, or make the members faster.";
  return ["warn", `${behind}, because it is too slow: ${rates}. ${advice}`];
}

function Changes({ name, changes, close }) {
  const moved = (it) => it.after - (it.before ?? it.after);
  const [again, skipped] = [-1, 1].map((sign) =>
    sum(changes.map((it) => Math.max(0, sign * moved(it)))),
  );
  const fresh = changes.filter((it) => it.before === null).length;
  const columns = [
    ["Partition", nameOf, "name"],
    ["Now", (it) => count(it.before), "number"],
    ["After", (it) => count(it.after), "number"],
    [
      "Effect",
      (it) =>
        moved(it) > 0
          ? html`<${Badge} tone="warn">skips ${count(moved(it))}<//>`
          : moved(it) < 0 && `repeats ${count(-moved(it))}`,
      "nowrap",
    ],
    ["Lag after", (it) => count(it.lag), "number"],
  ];
  return html`<${Form}
    submit="Reset offsets"
    confirm=${name}
    close=${close}
    action=${() => call("groups/commit", { name, changes })}
  >
    <${Notice} tone=${skipped ? "warn" : ""}
      >The group will read ${plural(again, "record")} again, and skip
      ${count(skipped)}${skipped > 0 && " that it has not read"}.
      ${fresh > 0 && ` That leaves out ${plural(fresh, "partition")} without an offset so far, which get one.`}<//
    >
    <${Table} label="Offsets before and after" rows=${changes} columns=${columns} />
  <//>`;
}

function Reset({ name, group, close }) {
  const [kind, setKind] = useState("time");
  const [changes, setChanges] = useState();
  const edits = useRef(0);
  async function preview({ topic, time, number }) {
    const to =
      {
        time: { time: parseTime(time) },
        offset: { offset: Number(number) },
        shift: { shift: Number(number) },
      }[kind] ?? kind;
    const before = edits.current;
    const found = await call("groups/preview", {
      name,
      topics: topic ? [topic] : group.topics,
      to,
    });
    if (edits.current === before) setChanges(found.changes);
  }
  const { run, isBusy, error } = useAction(preview, { changesData: false });
  const kinds = {
    time: "A time",
    earliest: "The earliest record",
    latest: "The end, skipping all records",
    offset: "An offset",
    shift: "Back or ahead by a number",
  };
  const topics = [["", "All topics of the group"], ...group.topics.map((topic) => [topic, topic])];
  return html` ${
      group.members.length > 0 &&
      html`<${Notice} tone="warn"
        >The group has ${plural(group.members.length, "member")}. Stop its consumers first: a reset
        is refused while they run.<//
      >`
    }
    <form
      onSubmit=${(event) => run(submitted(event))}
      onInput=${() => (edits.current++, setChanges())}
    >
      <${Field} label="Topic" name="topic" options=${topics} />
      <${Field}
        label="Reset to"
        options=${kinds}
        value=${kind}
        onChange=${(event) => setKind(event.target.value)}
      />
      ${
        kind === "time" &&
        html`<${Field}
          label="Time (${zone})"
          name="time"
          type="datetime-local"
          required
          value="${localTime(Date.now()).slice(0, 10)}T00:00"
          help="The group continues at the first record of this time or later."
        />`
      }
      ${
        (kind === "offset" || kind === "shift") &&
        html`<${Field}
          label=${kind === "offset" ? "Offset" : "Records, negative to go back"}
          name="number"
          type="number"
          min=${kind === "offset" ? 0 : undefined}
          required
        />`
      }
      <${Failure} error=${error} />
      <div class="actions" hidden=${Boolean(changes)}>
        <button type="button" onClick=${close}>Cancel</button>
        <button class="primary" aria-disabled=${isBusy}>Preview</button>
      </div>
    </form>
    ${changes && html`<${Changes} name=${name} changes=${changes} close=${close} />`}`;
}

function Details({ name, group, seconds }) {
  const history = useData(
    (signal) => call("cluster/activity", { seconds, group: name }, signal),
    [seconds],
    { isLive: true },
  );
  const [tone, text] = diagnose(group, history.data ? trendOf(history.data) : "");
  const next = ({ topic, partition, committed }) =>
    link(["topics", topic], { partition: String(partition), offset: committed, order: "oldest" });
  const offsets = [
    [
      "Partition",
      (it) => html`<a href=${next(it)} title="Show the next records">${nameOf(it)}</a>`,
      "name",
    ],
    ["Lag", (it) => count(it.lag), "number"],
    ["Committed", (it) => count(it.committed), "number"],
    ["End", (it) => count(it.end), "number"],
    [
      "Member",
      (it) => it.owner?.client || it.owner?.id || html`<span class="muted">none</span>`,
      "name",
    ],
  ];
  const members = [
    ["Client", (it) => it.client, "name"],
    ["Host", hostOf],
    [
      "Partitions",
      (it) => it.owned.map(([topic, all]) => `${topic}: ${some(all, 8)}`).join("; ") || "none",
      "name",
    ],
    ["Member id", (it) => html`<code>${it.id}</code>`, "name"],
  ];
  return html`<${Notice} tone="${tone} headline">${text}<//>
    <${Uncommitted} offsets=${group.offsets} />
    <${Facts}
      of=${{
        Lag: count(group.lag),
        Produced: rate(group.produced),
        Consumed: rate(group.consumed),
        Members: count(group.members.length),
        State: html`<${State} state=${group.state} />`,
      }}
    />
    ${
      history.error?.status !== 403 &&
      html`<${Section} title="Lag over time" actions=${html`<${SpanSelect} seconds=${seconds} />`}>
        <${Loaded} state=${history}>
          ${(data) => html`<${Chart} title="Lag" history=${data} seconds=${seconds} lines=${{ Records: "lag" }} format=${compact} />`}
        <//>
      <//>`
    }
    <${Section} title="Partitions"
      ><${Table}
        label="Partitions"
        rows=${group.offsets}
        columns=${offsets}
        empty="The group has committed no offsets."
    /><//>
    <${Section} title="Members"
      ><${Table}
        label="Members"
        rows=${group.members}
        columns=${members}
        empty="No consumer is running."
    /><//>`;
}

function Group({ name, parameters }) {
  const loads = useRef([]);
  async function load(signal) {
    const group = await call("groups/describe", { name }, signal);
    const at = Date.now();
    loads.current = [
      ...loads.current.filter((it) => at - it.at < WINDOW_MS),
      { at, offsets: group.offsets },
    ];
    return analyse(group, loads.current[0], at);
  }
  const state = useData(load, [name], { isLive: true });
  async function remove() {
    await call("groups/delete", { name });
    go(["groups"]);
  }
  // A reset is not consumption.
  const reset = (close) =>
    html`<${Reset}
      name=${name}
      group=${state.data}
      close=${() => ((loads.current = []), close())}
    />`;
  return html`<${Title} text=${name} parent="Consumer groups">
      ${
        state.data &&
        html`<${Opener} label="Reset offsets" kind="primary" isWide>${reset}<//>
          <${Action} label="Delete group" confirm=${name} action=${remove}>
            <p>This deletes the committed offsets of the group. It must have no members.</p>
          <//>`
      }
    <//>
    <${Loaded} state=${state}
      >${(group) => html`<${Details} name=${name} group=${group} seconds=${spanOf(parameters)} />`}<//
    >`;
}

export function Groups({ path: [name], parameters }) {
  return name
    ? html`<${Group} name=${name} parameters=${parameters} />`
    : html`<${List} parameters=${parameters} />`;
}
