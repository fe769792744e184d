// Numbers and times as text. An unknown value is a dash. Times are in the browser's zone.

const UNKNOWN = "–";
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const brief = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const known = (format) => (value) =>
  value === null || value === undefined ? UNKNOWN : format(value);

export const count = known((value) => whole.format(value));
export const compact = known((value) => brief.format(value));
export const rate = known((value) => `${compact(value)}/s`);
export const percent = known(
  (share) => `${(share * 100).toFixed(share > 0 && share < 0.1 ? 1 : 0)}%`,
);
export const millis = known((ms) => (ms < 1000 ? `${brief.format(ms)} ms` : duration(ms)));

export const bytes = known((value) => {
  const power = Math.min(4, Math.max(0, Math.floor(Math.log2(value) / 10)));
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const duration = known((ms) => {
  const units = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "min"],
    [1000, "s"],
  ];
  const [size, unit] = units.find(([size]) => ms >= 2 * size) ?? units.at(-1);
  return `${Number((ms / size).toFixed(ms < 10 * size ? 1 : 0))} ${unit}`;
});

/** Returns `1 topic` or `2 topics`. */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Returns `2026-12-26T14:03:05`, as an input of the type `datetime-local` needs it. */
export function localTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return Number.isNaN(shifted.getTime()) ? String(ms) : shifted.toISOString().slice(0, -5);
}

export const time = known((ms) => localTime(ms).replace("T", " "));
export const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Returns the milliseconds of such an input, or null if it is empty. */
export const parseTime = (text) => (text ? new Date(text).getTime() : null);

export const sum = (values) => values.reduce((total, value) => total + value, 0);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1).replace(/\.?$/, ".");

/** Returns the first few names, and the number of the others. */
export function some(names, shown = 3) {
  const more = names.length - shown;
  return names.slice(0, shown).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
}
