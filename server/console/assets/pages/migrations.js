// Migrations from MongoDB and Kafka, as their runners report them.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { count, duration, millis, percent, time } from "../lib/format.js";
import { Badge, Facts, Loaded, Notice, Section, Title } from "../lib/ui.js";

/** The age of a report from which its runner counts as stopped. */
const SILENCE_MS_MAX = 10_000;

async function load(signal) {
  const pipeline = [{ $set: { nowMs: { $toLong: "$$NOW" } } }];
  const reply = await command("config", { aggregate: "migrations", pipeline, cursor: {} }, signal);
  return reply.cursor.firstBatch;
}

function Migration({ of: { _id: name, source, isReverse, selection, status, nowMs } }) {
  const { phase, done, total, secondsLeft, currentMs, problem, refusal, warnings } = status;
  const isStopped = phase !== "done" && nowMs - status.timeMs > SILENCE_MS_MAX;
  const tone = { following: "good", done: "good" }[phase] ?? "info";
  const flag = isReverse ? " --clients-stopped" : "";
  const facts = {
    State: html`<${Badge} tone=${isStopped || problem ? "bad" : tone}>
      ${isStopped ? "not running" : phase.replace("-", " ")}
    <//>`,
    [isReverse ? "To" : "From"]: source,
    ...(selection.include.length > 0 && { Includes: selection.include.join(", ") }),
    ...(selection.exclude.length > 0 && { Excludes: selection.exclude.join(", ") }),
    ...(["copying", "verifying"].includes(phase) && {
      Progress: `${count(done)} of ${count(Math.max(total, done))} (${percent(done / Math.max(total, done, 1))})`,
      "Time left": duration(secondsLeft === null || isStopped ? null : secondsLeft * 1000),
    }),
    ...(!["copying", "done"].includes(phase) &&
      currentMs !== null && { Lag: millis(Math.max(nowMs - currentMs, 0)) }),
    ...(phase === "done" && { "Cut over": time(status.timeMs), In: millis(status.cutoverMs) }),
  };
  return html`<${Section} title=${name}>
    <${Facts} of=${facts} />
    ${isStopped &&
    html`<${Notice} tone="bad">Repeat the command that has started it. It then continues.<//>`}
    ${problem && html`<${Notice} tone="bad">${problem}<//>`}
    ${refusal && html`<${Notice} tone="warn">The last request was refused: ${refusal}<//>`}
    ${warnings.map(({ subject, text }) => html`<${Notice} tone="warn">${subject}: ${text}<//>`)}
    ${phase === "following" &&
    !isStopped &&
    html`<p class="muted">It is ready for <code>millpond migrate cutover ${name}${flag}</code>.</p>`}
  <//>`;
}

export function Migrations() {
  const state = useData(load, [], { isLive: true });
  const none = html`<${Notice}>
    There are no migrations. Start one with <code>millpond migrate mongodb</code> or${" "}
    <code>millpond migrate kafka</code>.
  <//>`;
  return html`<${Title} text="Migrations" />
    <${Loaded} state=${state}>
      ${(all) => (all.length > 0 ? all.map((it) => html`<${Migration} of=${it} />`) : none)}
    <//>`;
}
