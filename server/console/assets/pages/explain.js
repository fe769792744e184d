// The plan of a query as a picture: documents flow from the bottom to the top.

import { html } from "../lib/html.js";
import { command, useData } from "../lib/api.js";
import { get, inline, parse } from "../lib/extjson.js";
import { count, millis, plural } from "../lib/format.js";
import { Code, Facts, Loaded, Notice } from "../lib/ui.js";

const MEANINGS = {
  COLLSCAN: "Reads every document",
  IXSCAN: "Reads a part of an index",
  IDHACK: "Reads one document by its _id",
  EXPRESS_IXSCAN: "Reads one key of an index",
  CLUSTERED_IXSCAN: "Reads a range of _id",
  FETCH: "Loads the documents of the keys",
  OR: "Combines its inputs",
  SORT: "Sorts in memory",
  LIMIT: "Stops after enough documents",
  SKIP: "Skips documents",
  RECORD_STORE_FAST_COUNT: "Reads the stored number of documents",
  EOF: "Has nothing to read",
};
/** The fields of a stage that the picture shows, and their labels. */
const DETAILS = {
  indexName: "index",
  keyPattern: "key",
  filter: "filter",
  sortPattern: "by",
  limitAmount: "limit",
  skipAmount: "skip",
};

const inputsOf = (stage) =>
  get(stage, "inputStages")?.items ?? [get(stage, "inputStage")].filter(Boolean);
const nameOf = (stage) => get(stage, "stage")?.string;
const namesIn = (stage) => [nameOf(stage), ...inputsOf(stage).flatMap(namesIn)];

function Box({ name, details, inputs }) {
  const tone = { COLLSCAN: "warn", SORT: "warn", IXSCAN: "good" }[name] ?? "";
  return html`<li>
    <div class="stage ${tone}">
      <b>${name}</b
      ><small>${MEANINGS[name]}</small>${details.map((text) => html`<code>${text}</code>`)}
    </div>
    ${
      inputs.length > 0 &&
      html`<ul aria-label="Inputs of ${name}">
        ${inputs}
      </ul>`
    }
  </li>`;
}

function draw(stage) {
  const details = Object.entries(DETAILS).flatMap(([field, label]) =>
    get(stage, field) ? [`${label} ${inline(get(stage, field))}`] : [],
  );
  return html`<${Box}
    name=${nameOf(stage)}
    details=${details}
    inputs=${inputsOf(stage).map(draw)}
  />`;
}

/**
 * Returns the documents that the scan of a `plan` has examined and that its filter has accepted, and
 * the collection scans of its subqueries. The totals in `stats` mix these, but a write has no plan.
 */
function countsOf(plan, stats) {
  if (!plan) return { examined: stats.totalDocsExamined, matches: stats.nReturned, joinScans: 0 };
  const [first] = [...plan.atShard, ...plan.atRouter];
  const examined = plan.scan?.docsExamined ?? 0;
  return {
    examined,
    matches: plan.scan?.filter && first?.$match ? first.nReturned : examined,
    joinScans: plan.atRouter.reduce((sum, it) => sum + (it.subqueries?.collectionScans ?? 0), 0),
  };
}

function Plan({ reply }) {
  const whole = parse(reply.$text);
  // A pipeline has the plan of its query as its first stage.
  const [first, ...later] = get(whole, "stages")?.items ?? [];
  const plan = get(get(first, "$cursor") ?? whole, "queryPlanner", "winningPlan");
  const stats = (reply.stages?.[0].$cursor ?? reply).executionStats ?? {};
  const above = (input, { fields: [[name, value]] }) =>
    html`<${Box} name=${name} details=${[inline(value)]} inputs=${[input]} />`;
  const { examined, matches, joinScans } = countsOf(reply.plan, stats);
  const isScan = namesIn(plan).includes("COLLSCAN") && examined > matches;
  return html` <${Facts}
      of=${{
        Returned: count(stats.nReturned),
        "Documents examined": count(stats.totalDocsExamined),
        "Index keys examined": count(stats.totalKeysExamined),
        Time: millis(stats.executionTimeMillis),
      }}
    />
    ${
      isScan &&
      html`<${Notice} tone="warn">
        The query uses no index: it examined ${plural(examined, "document")} to
        return ${count(matches)}. An index on the fields of its filter would avoid that.
      <//>`
    }
    ${
      joinScans > 0 &&
      html`<${Notice} tone="warn">
        Its subqueries needed ${plural(joinScans, "collection scan")}. An index on the joined fields
        can avoid that for an equality.
      <//>`
    }
    ${
      plan &&
      html`<div
        class="plan"
        role="group"
        aria-label="Stages, from the last to the first"
        tabindex="0"
      >
        <ul>
          ${later.reduce(above, draw(plan))}
        </ul>
      </div>`
    }
    <details>
      <summary>The whole reply</summary>
      <${Code} tree=${whole} label="Reply" />
    </details>`;
}

/** Runs the command that `query()` returns, and shows its plan. */
export function Explain({ database, query, close }) {
  const state = useData(
    (signal) => command(database, { explain: query(), verbosity: "executionStats" }, signal),
    [],
  );
  return html`<${Loaded} state=${state}>${(reply) => html`<${Plan} reply=${reply} />`}<//>
    <div class="actions"><button onClick=${close}>Close</button></div>`;
}
