// Preact, and the tag of its templates.
//
// htm drops white space that contains a line break, so reformatting a template would join words.
// Here it is one space, as in HTML, except at the start and the end of an element.

import { h, htm } from "../vendor/preact.js";

export * from "../vendor/preact.js";

/** The white space at the start of a template or an element, and at the end of one. */
const LEADING = /(^|<[^/<>][^<>]*(?<!\/)>)\s+/g;
const TRAILING = /\s+(<\/|$)/g;

function normalise(strings) {
  const template = strings.join("\0").replace(LEADING, "$1").replace(TRAILING, "$1");
  return template.replace(/\s+/g, " ").split("\0");
}

const build = htm.bind(h);
const normalised = new WeakMap();

/** Returns the elements of a template. */
export function html(strings, ...values) {
  if (!normalised.has(strings)) normalised.set(strings, normalise(strings));
  return build(normalised.get(strings), ...values);
}
