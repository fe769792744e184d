// The continuous backup, and restores from it.

import { html } from "../lib/html.js";
import { Raw, command, useData } from "../lib/api.js";
import { bytes, count, duration, parseTime, percent, some, time, zone } from "../lib/format.js";
import {
  Action,
  Badge,
  Button,
  Facts,
  Field,
  Loaded,
  Notice,
  Section,
  Table,
  Title,
} from "../lib/ui.js";

/** The age of the latest restorable time from which the backup is too old. */
const OLD_MS = 60_000;

const send = (name, signal) => command("admin", { [name]: 1 }, signal);

function restore({ name, at, as }) {
  const date = at && { at: new Raw(`{"$date":{"$numberLong":"${parseTime(at)}"}}`) };
  return command("admin", { restore: name, ...date, ...(as && { as }) });
}

function State({ backup: { isFailing, lastMs }, nowMs }) {
  if (isFailing) return html`<${Badge} tone="bad">failing<//>`;
  if (lastMs === null) return html`<${Badge} tone="warn">not complete yet<//>`;
  return nowMs - lastMs > OLD_MS
    ? html`<${Badge} tone="bad">behind<//>`
    : html`<${Badge} tone="good">current<//>`;
}

function Drill({ backup: { drill, isDrilling } }) {
  if (isDrilling) return html`<${Notice}>A drill is running.<//>`;
  if (!drill) return html`<p class="muted">No drill has run yet.</p>`;
  return drill.error
    ? html`<${Notice} tone="bad">The drill of ${time(drill.timeMs)} has failed: ${drill.error}<//>`
    : html`<${Notice} tone="good">
        The drill of ${time(drill.timeMs)} has passed: ${count(drill.records)} restored records
        equal the originals.
      <//>`;
}

function Backup({ backup, nowMs }) {
  const facts = {
    State: html`<${State} backup=${backup} nowMs=${nowMs} />`,
    "Restorable from": time(backup.firstMs),
    "Restorable to": time(backup.lastMs),
    "Kept for": duration(backup.keepMs),
    Size: bytes(backup.storedBytes),
  };
  const columns = [
    ["Partition", (gap) => gap.partition],
    ["Not restorable after", (gap) => time(gap.afterMs)],
    ["Restorable again from", (gap) => time(gap.beforeMs)],
  ];
  const drill = html`<${Button} label="Run a drill" action=${() => send("drillBackup")} />`;
  return html`<${Section} title=${backup.url} actions=${drill}>
    <${Facts} of=${facts} />
    ${backup.damage && html`<${Notice} tone="warn">${backup.damage}<//>`}
    ${backup.problem && html`<${Notice} tone="warn">${backup.problem}<//>`}
    <${Drill} backup=${backup} />
    ${backup.gaps.length > 0 && html`<${Table} label="Gaps" rows=${backup.gaps} columns=${columns} />`}
  <//>`;
}

function Restore({ restore: it }) {
  const tone = { done: "good", failed: "bad", aborting: "bad" }[it.state] ?? "info";
  const isRunning = tone === "info";
  const facts = {
    State: html`<${Badge} tone=${tone}>${it.state}<//>`,
    Restores: (it.name ?? "the cluster") + (it.newName ? ` as ${it.newName}` : ""),
    "To the time": time(it.timeMs),
    ...(isRunning && {
      Read: percent(it.totalBytes ? it.doneBytes / it.totalBytes : 0),
      "Time left": duration(it.secondsLeft === null ? null : it.secondsLeft * 1000),
    }),
  };
  const cancel = html`<${Action} label="Cancel the restore" action=${() => send("cancelRestore")}>
    <p>This deletes what the restore has written.</p>
  <//>`;
  return html`<${Section} title="Latest restore" actions=${isRunning && cancel}>
    <${Facts} of=${facts} />
    ${[it.problem ?? [], it.warnings].flat().map((text) => html`<${Notice} tone="warn">${text}<//>`)}
  <//>`;
}

function Paused({ names }) {
  const finish = html`<${Action} label="Finish the restore" action=${() => send("finishRestore")}>
    <p>Retention and TTL indexes may then delete old data at once.</p>
  <//>`;
  return html`<${Section} title="Waiting for your check" actions=${finish}>
    <p>Nothing expires in ${some(names)}, and their projections wait.</p>
  <//>`;
}

export function Backups() {
  const state = useData((signal) => send("backupStatus", signal), [], { isLive: true });
  const begin = html`<${Action} label="Restore" kind="primary" action=${restore}>
    <${Field} label="Database, collection or topic" name="name" required />
    <${Field}
      label="Time"
      name="at"
      type="datetime-local"
      step="0.001"
      help="In ${zone}. Leave it empty for the latest state, also of something that was dropped."
    />
    <${Field} label="New name" name="as" help="A restore overwrites nothing." />
  <//>`;
  const off = html`<${Notice} tone="warn">
    This cluster has no backup. Turn it on with <code>millpond backup enable</code>.
  <//>`;
  return html`<${Title} text="Backups">${state.data?.backup && begin}<//>
    <${Loaded} state=${state}>
      ${({ backup, restore, paused, nowMs }) => [
        backup ? html`<${Backup} backup=${backup} nowMs=${nowMs} />` : off,
        restore && html`<${Restore} restore=${restore} />`,
        paused.length > 0 && html`<${Paused} names=${paused} />`,
      ]}
    <//>`;
}
