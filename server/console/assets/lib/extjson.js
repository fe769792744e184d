// Documents as text: MongoDB's Extended JSON, and the shorter syntax of its shell.
//
// `JSON.parse` would round long integers, drop the point of `1.0` and reorder fields. So a value
// is a tree: `{fields: [[name, value]]}`, `{items: [value]}`, `{string}`, or `{literal}` with the
// text of a number, a boolean or null.

const DEPTH_MAX = 250;
const SPACE = /\s*/y;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const WORD = /[\p{L}\p{N}_$.]+/uy;
const PATTERN = /\/((?:[^/\\\n[]|\\.|\[(?:[^\]\\\n]|\\.)*\])+)\/([a-z]*)/y;
const DATE =
  /^((?:[+-]\d\d)?\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?))?(Z|[+-]\d\d:?\d\d)?$/;
const ESCAPES = { b: "\b", f: "\f", n: "\n", r: "\r", t: "\t", v: "\v", 0: "\0" };

const string = (text) => ({ string: text });
const wrap = (name, value) => ({ fields: [[name, value]] });

/** Like mongosh, it takes a time without a zone as UTC. */
function date(text) {
  const [, day, clock = "00:00", zone = "Z"] = text.match(DATE) ?? [];
  const exists = day && new Date(day).getUTCDate() === Number(day.slice(-2));
  const ms = !text
    ? Date.now()
    : exists
      ? Date.parse(`${day}T${clock}${zone}`)
      : /^-?\d{9,}$/.test(text)
        ? Number(text)
        : NaN;
  if (Number.isNaN(ms)) throw new Error(`${text} is not a date such as 2026-12-26T14:00:00Z`);
  return wrap("$date", wrap("$numberLong", string(String(ms))));
}

const typedAs = (name) => (text) => wrap(name, string(text));

/** The shell's functions, each of which takes the texts of its arguments. */
const FUNCTIONS = new Map([
  ...["Long", "NumberLong"].map((name) => [name, typedAs("$numberLong")]),
  ...["Int32", "NumberInt"].map((name) => [name, typedAs("$numberInt")]),
  ...["Decimal128", "NumberDecimal"].map((name) => [name, typedAs("$numberDecimal")]),
  ...["ISODate", "Date"].map((name) => [name, date]),
  ["Double", typedAs("$numberDouble")],
  ["ObjectId", typedAs("$oid")],
  ["UUID", typedAs("$uuid")],
  [
    "Timestamp",
    (t, i = "0") =>
      wrap("$timestamp", {
        fields: [
          ["t", { literal: String(Number(t)) }],
          ["i", { literal: String(Number(i)) }],
        ],
      }),
  ],
  [
    "BinData",
    (kind, base64 = "") =>
      wrap("$binary", {
        fields: [
          ["base64", string(base64)],
          ["subType", string(Number(kind).toString(16))],
        ],
      }),
  ],
  ["Omitted", (text) => wrap("$omitted", { literal: String(parseInt(text)) })],
]);

class Parser {
  at = 0;

  constructor(text) {
    this.text = text;
  }

  fail(expected) {
    const lines = this.text.slice(0, this.at).split("\n");
    throw new Error(
      `expected ${expected} in line ${lines.length}, column ${lines.at(-1).length + 1}`,
    );
  }

  match(pattern) {
    pattern.lastIndex = this.at;
    const found = pattern.exec(this.text);
    if (found) this.at = pattern.lastIndex;
    return found;
  }

  peek() {
    this.match(SPACE);
    return this.text[this.at];
  }

  take(character) {
    return this.peek() === character && ++this.at;
  }

  list(end, item) {
    const items = [];
    while (!this.take(end)) {
      items.push(item());
      if (!this.take(",") && this.peek() !== end) this.fail(`a comma or ${end}`);
    }
    return items;
  }

  quoted() {
    const quote = this.peek();
    if (quote !== '"' && quote !== "'") return undefined;
    const start = ++this.at;
    while (this.text[this.at] !== quote) {
      if (this.at >= this.text.length) this.fail("a closing quote");
      this.at += this.text[this.at] === "\\" ? 2 : 1;
    }
    const unescape = (_, code, other) =>
      code ? String.fromCharCode(parseInt(code.slice(1), 16)) : (ESCAPES[other] ?? other);
    return this.text
      .slice(start, this.at++)
      .replace(/\\(?:(u[\da-fA-F]{4}|x[\da-fA-F]{2})|([^]))/g, unescape);
  }

  field(depth) {
    const name = this.quoted() ?? this.match(WORD)?.[0] ?? this.fail("the name of a field");
    if (!this.take(":")) this.fail("a colon");
    return [name, this.value(depth)];
  }

  value(depth) {
    if (depth > DEPTH_MAX) this.fail("less nesting");
    if (this.take("{")) return { fields: this.list("}", () => this.field(depth + 1)) };
    if (this.take("[")) return { items: this.list("]", () => this.value(depth + 1)) };
    const text = this.quoted();
    if (text !== undefined) return string(text);
    const number = this.match(NUMBER);
    if (number) return { literal: number[0] };
    const pattern = this.match(PATTERN);
    if (!pattern) return this.word();
    const fields = [
      ["pattern", string(pattern[1])],
      ["options", string(pattern[2])],
    ];
    return wrap("$regularExpression", { fields });
  }

  word() {
    const start = this.at;
    this.match(/new\s+/y);
    const word = this.match(WORD)?.[0];
    if (["true", "false", "null"].includes(word)) return { literal: word };
    if (!FUNCTIONS.has(word) || !this.take("(")) {
      this.at = start;
      this.fail("a value (text needs quotes)");
    }
    const [first = "", ...others] = this.list(
      ")",
      () => this.quoted() ?? this.match(NUMBER)?.[0] ?? this.fail("an argument"),
    );
    return FUNCTIONS.get(word)(first, ...others);
  }
}

/** Parses JSON or the shell's syntax. Throws an error that names the place of a mistake. */
export function parse(text) {
  const parser = new Parser(text);
  const value = parser.value(0);
  if (parser.peek() !== undefined) parser.fail("the end");
  return value;
}

/** Returns the Extended JSON of a tree. */
export function toJson({ fields, items, string, literal }) {
  if (fields)
    return `{${fields.map(([name, value]) => `${JSON.stringify(name)}:${toJson(value)}`)}}`;
  if (items) return `[${items.map(toJson)}]`;
  return literal ?? JSON.stringify(string);
}

/** Returns the value at a path of names and positions, if there is one. */
export function get(tree, ...path) {
  const step = (value, name) =>
    value?.items?.[name] ?? value?.fields?.find(([key]) => key === name)?.[1];
  return path.reduce(step, tree);
}

/** Returns the kind and the shell's text of a wrapper of canonical Extended JSON, if it has one. */
function unwrap(tree) {
  const [name, inner] = tree.fields?.length === 1 ? tree.fields[0] : [];
  const text = inner?.string;
  const call = (callee, argument) => ["type", `${callee}(${JSON.stringify(argument)})`];
  const size = get(inner, "$numberInt")?.string;
  if (name === "$omitted" && size) return call("Omitted", `${size} bytes`);
  if (name === "$date") {
    const time = new Date(Number(get(inner, "$numberLong")?.string));
    return Number.isNaN(time.getTime()) ? undefined : call("ISODate", time.toISOString());
  }
  if (
    name === "$binary" &&
    get(inner, "subType")?.string === "04" &&
    /^[\w+/]{22}==$/.test(get(inner, "base64")?.string)
  ) {
    const hex = [...atob(get(inner, "base64").string)].map((it) =>
      it.charCodeAt(0).toString(16).padStart(2, "0"),
    );
    return call("UUID", hex.join("").replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-"));
  }
  if (text === undefined) return undefined;
  if (name === "$numberInt") return ["number", text];
  if (name === "$numberDouble")
    return /^-?\d.*[.eE]/.test(text) ? ["number", text] : call("Double", text);
  const callee = new Map([
    ["$numberLong", "Long"],
    ["$numberDecimal", "Decimal128"],
    ["$oid", "ObjectId"],
  ]).get(name);
  return callee && call(callee, text);
}

/** Returns the text of a tree as `[kind, text]` pairs: in the shell's syntax unless `isJson`. */
export function tokens(tree, { isJson = false, isInline = false } = {}) {
  const out = [];
  const isScalar = (value) => (!value.fields && !value.items) || (!isJson && unwrap(value));
  function write(value, indent) {
    const short = !isJson && unwrap(value);
    if (short) return out.push(short);
    if (value.string !== undefined) return out.push(["string", JSON.stringify(value.string)]);
    if (value.literal)
      return out.push([/\d/.test(value.literal) ? "number" : "type", value.literal]);
    const members = value.fields ?? value.items.map((item) => [undefined, item]);
    const isFlat =
      isInline || !members.length || (value.items?.length <= 12 && value.items.every(isScalar));
    out.push(["", value.fields ? "{" : "["]);
    members.forEach(([name, member], position) => {
      out.push(["", (position ? "," : "") + (isFlat ? (position ? " " : "") : `\n${indent}  `)]);
      if (name !== undefined) {
        out.push(
          ["key", !isJson && /^[A-Za-z_$][\w$]*$/.test(name) ? name : JSON.stringify(name)],
          ["", ": "],
        );
      }
      write(member, `${indent}  `);
    });
    out.push(["", (isFlat ? "" : `\n${indent}`) + (value.fields ? "}" : "]")]);
  }
  write(tree, "");
  return out;
}

/** Returns a tree in the shell's syntax. */
export const print = (tree, options) =>
  tokens(tree, options)
    .map(([, text]) => text)
    .join("");
export const inline = (tree) => print(tree, { isInline: true });
