// The transactions that are open, both Kafka's and those on documents.

import { html } from "../lib/html.js";
import { call, useData } from "../lib/api.js";
import { duration } from "../lib/format.js";
import { Badge, Loaded, Notice, Table, Title, TopicLinks } from "../lib/ui.js";

/** The age from which a transaction is pointed out. */
const LONG_MS = 10_000;

export function Transactions() {
  const state = useData((signal) => call("cluster/activity", { transactions: true }, signal), [], {
    isLive: true,
  });
  const columns = [
    ["Id", (it) => html`<code>${it.id}</code>`, "name"],
    [
      "Open for",
      (it) => html`<${Badge} tone=${it.ageMs > LONG_MS ? "warn" : ""}>${duration(it.ageMs)}<//>`,
    ],
    ["Writes to", (it) => html`<${TopicLinks} names=${it.topics} />`, "name"],
    ["Kind", (it) => (it.isKafka ? "Kafka producer" : "Documents"), "nowrap"],
    ["State", (it) => it.state],
    ["Aborted after", (it) => duration(it.timeoutMs), "number"],
    ["Node", (it) => it.node, "number"],
  ];
  return html`<${Title} text="Transactions" />
    <p class="muted">
      An open transaction on documents delays other writes of those documents. One of a Kafka
      producer holds back the consumers of its partitions that read committed records.
    </p>
    <${Loaded} state=${state}>
      ${({ transactions, missing }) =>
        html` ${missing.length > 0 && html`<${Notice} tone="warn">Node ${missing.join(", ")} did not respond.<//>`}
          <${Table}
            label="Open transactions"
            rows=${transactions.toSorted((a, b) => b.ageMs - a.ageMs)}
            columns=${columns}
            empty="No transaction is open."
          />`}
    <//>`;
}
