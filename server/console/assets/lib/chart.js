// A line chart over time. The pointer and the arrow keys select a sample, which the legend shows.

import { html, useState } from "./html.js";
import { localTime, time } from "./format.js";
import { setParameters } from "./route.js";
import { Field } from "./ui.js";

const SPANS = [
  ["900", "15 minutes"],
  ["3600", "1 hour"],
  ["21600", "6 hours"],
  ["86400", "24 hours"],
];

/** Returns the seconds that the charts of a page show. */
export const spanOf = ({ span }) =>
  Number((SPANS.find(([seconds]) => seconds === span) ?? SPANS[0])[0]);

export function SpanSelect({ seconds }) {
  const onChange = (event) => setParameters({ span: event.target.value });
  return html`<${Field}
    label="Show the last"
    options=${SPANS}
    value=${seconds}
    onChange=${onChange}
  />`;
}

/** Returns the smallest of 1, 2 and 5 times a power of ten that is at least `value`. */
function roundUp(value, isBytes) {
  if (isBytes && value > 1000) return 1024 * roundUp(value / 1024, true);
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((factor) => factor * power >= value) * power;
}

/** `lines` maps labels to the columns of `history.series`. Missing samples leave gaps. */
export function Chart({
  title,
  history: { series, intervalMs },
  seconds,
  lines,
  format,
  top,
  isBytes,
}) {
  const [picked, pick] = useState();
  const times = series.time;
  const columns = Object.entries(lines).map(([label, name]) => [label, series[name]]);
  const highest = Math.max(0, ...columns.flatMap(([, values]) => values));
  const [end, spanMs, ceiling] = [
    times.at(-1),
    seconds * 1000,
    top ?? roundUp(highest || 1, isBytes),
  ];
  const x = (at) => 100 - ((end - times[at]) / spanMs) * 100;
  const y = (value) => 100 - (value / ceiling) * 100;
  function path(values) {
    const continues = (at) =>
      at > 0 && values[at - 1] !== null && times[at] - times[at - 1] <= 2 * intervalMs;
    const point = (value, at) =>
      `${continues(at) ? "L" : "M"}${x(at).toFixed(2)} ${y(value).toFixed(2)}h0`;
    return values.map((value, at) => (value === null ? "" : point(value, at))).join("");
  }
  const shown = Math.min(picked ?? Infinity, times.length - 1);
  function onPointerMove({ clientX, currentTarget }) {
    const { left, width } = currentTarget.getBoundingClientRect();
    const at = times.findIndex((_, at) => x(at) >= ((clientX - left) / width) * 100);
    pick(at < 0 ? undefined : at);
  }
  function onKeyDown({ key }) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
    if (step) pick(Math.max(0, shown + step));
  }
  const isLong = seconds > 86400;
  const clock = (ms) => (isLong ? localTime(ms).slice(0, 10) : localTime(ms).slice(11, 16));
  const summary = `${title}: the highest value is ${format(highest)}. The arrow keys select a time.`;
  const legend = ([label, values], at) =>
    html`<span class="line${at}">${label} <b>${format(values[shown])}</b></span>`;
  return html`<figure class="chart">
    <figcaption>
      <h3>${title}</h3>
      <div class="legend" aria-live=${picked === undefined ? "off" : "polite"}>
        ${columns.map(legend)}${picked !== undefined && shown >= 0 && html`<time>at ${time(times[shown]).slice(isLong ? 0 : 11)}</time>`}
      </div>
    </figcaption>
    ${
      !times.length
        ? html`<p class="plot muted">
            No samples yet: the node takes one every ${intervalMs / 1000} s.
          </p>`
        : html`<div
              class="plot"
              role="img"
              aria-label=${summary}
              tabindex="0"
              onPointerMove=${onPointerMove}
              onPointerLeave=${() => pick()}
              onBlur=${() => pick()}
              onKeyDown=${onKeyDown}
            >
              <svg viewBox="0 0 100 100" preserveAspectRatio="none">
                <path
                  class="grid"
                  d="M0 0H100M0 50H100M0 100H100${picked === undefined ? "" : `M${x(shown)} 0V100`}"
                />
                ${columns.map(([, values], at) => html`<path class="line${at}" d=${path(values)} />`)}
              </svg>
              <small>${format(ceiling)}</small>
            </div>
            <div class="axis" aria-hidden="true">
              ${[1, 0.5, 0].map((ago) => html`<small>${clock(end - ago * spanMs)}</small>`)}
            </div>`
    }
  </figure>`;
}
