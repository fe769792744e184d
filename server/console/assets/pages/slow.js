// The latest MongoDB commands that took long, on all nodes.

import { html } from "../lib/html.js";
import { Raw, call, useData } from "../lib/api.js";
import { get, inline, parse, toJson } from "../lib/extjson.js";
import { millis, time, zone } from "../lib/format.js";
import { link, splitNamespace } from "../lib/route.js";
import { Badge, Loaded, Notice, Opener, Table, Title } from "../lib/ui.js";
import { Explain } from "./explain.js";

/** The fields that drivers add to every command. */
const ENVELOPE =
  /^(\$db|\$clusterTime|\$readPreference|lsid|txnNumber|autocommit|startTransaction|readConcern|writeConcern|api[A-Z].*)$/;

/** Returns a command without its envelope, if the user may see it. */
const essence = (slow) =>
  slow.command && { fields: parse(slow.command).fields.filter(([name]) => !ENVELOPE.test(name)) };

function explainButton(slow) {
  const query = essence(slow);
  if (
    !query ||
    get(query, "$truncated") ||
    !["find", "aggregate", "count", "distinct"].includes(slow.name)
  )
    return null;
  return html`<${Opener} label="Explain" title="Plan of the query" isWide>
    ${(close) => html`<${Explain} database=${splitNamespace(slow.namespace)[0]} query=${() => new Raw(toJson(query))} close=${close} />`}
  <//>`;
}

export function SlowQueries() {
  const state = useData((signal) => call("cluster/activity", { slowCommands: true }, signal), [], {
    isLive: true,
  });
  const columns = [
    [`Time (${zone})`, (it) => time(it.time), "nowrap"],
    [
      "Duration",
      (it) => html`${!it.isOk && html`<${Badge} tone="bad">failed<//>`} ${millis(it.durationMs)}`,
      "number",
    ],
    [
      "Collection",
      (it) =>
        it.namespace !== "" &&
        html`<a href=${link(["collections", it.namespace])}>${it.namespace}</a>`,
    ],
    ["Command", (it) => html`<code>${it.command ? inline(essence(it)) : it.name}</code>`, "name"],
    [
      "Client",
      (it) => [it.user.replace(/^User:(ANONYMOUS$)?/, ""), it.client].filter(Boolean).join(", "),
    ],
    ["Actions", explainButton],
  ];
  const keyOf = (it) => JSON.stringify(it);
  return html`<${Title} text="Slow queries" />
    <${Loaded} state=${state}>
      ${({ slowCommands, slowMs, missing }) =>
        html` <p class="muted">
            The latest commands on documents that took ${slowMs} ms or longer, since each node
            started.
          </p>
          ${missing.length > 0 && html`<${Notice} tone="warn">Node ${missing.join(", ")} did not respond.<//>`}
          <${Table}
            label="Slow commands"
            rows=${slowCommands.toSorted((a, b) => b.time - a.time)}
            columns=${columns}
            keyOf=${keyOf}
            empty="No command has been slow."
          />`}
    <//>`;
}
