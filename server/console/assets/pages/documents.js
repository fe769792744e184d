// The documents of a collection: queries, the editor, import and export.

import { html, useRef, useState } from "../lib/html.js";
import { call, command, download, typed, useData } from "../lib/api.js";
import { inline, parse, print } from "../lib/extjson.js";
import { bytes, count, plural } from "../lib/format.js";
import { go, setParameters, splitNamespace } from "../lib/route.js";
import {
  Action,
  Button,
  Code,
  Field,
  Form,
  Loaded,
  Notice,
  Opener,
  Pager,
  selectionOf,
  submitted,
} from "../lib/ui.js";
import { Explain } from "./explain.js";

/** Documents of a page, and the size limit of a request, as in the server. */
const PAGE_DOCUMENTS = 20;
const IMPORT_BYTES_MAX = 32 << 20;
const COLUMNS_MAX = 1000;
/** How long the matches are counted, and their fields collected. */
const COUNT_MS_MAX = 2000;
const COLUMNS_MS_MAX = 10_000;
const OBJECT_ID = /^[\da-f]{24}$/i;
const SYNTAX =
  'JSON or the syntax of mongosh: ObjectId("…"), ISODate("…"), Long("…"), 1.0 for a double.';

/** Returns the parts of a query as `Raw`. Throws an error that names the part with a mistake. */
function parseQuery({ filter = "", sort = "", projection = "" }) {
  const part = (label, text) => {
    try {
      return typed(text);
    } catch (error) {
      throw Object.assign(new Error(`${label}: ${error.message}`), {
        hint: 'write a document such as {name: "tea"}',
      });
    }
  };
  const condition = OBJECT_ID.test(filter.trim()) ? `{_id: ObjectId("${filter.trim()}")}` : filter;
  return {
    filter: part("filter", condition),
    sort: part("sort", sort),
    projection: part("project", projection),
  };
}

function requestOf(namespace, parameters) {
  const { filter, sort, projection } = parseQuery(parameters);
  return { namespace, filter: filter.text, sort: sort.text, projection: projection.text };
}

function Editor({ namespace, id, close }) {
  // The version must stay the one that the text shows.
  const opened = useRef();
  const state = useData(
    async () => (opened.current ??= await call("documents/get", { namespace, id })),
    [],
  );
  const save = ({ text }) =>
    call("documents/replace", {
      namespace,
      id,
      version: state.data.version,
      text: typed(text).text,
    });
  return html`<${Loaded} state=${state}>
      ${({ text }) =>
        html`<${Form} submit="Save" close=${close} action=${save}>
          <${Field}
            label="Document"
            name="text"
            rows="16"
            value=${print(parse(text))}
            help=${SYNTAX}
            required
            autofocus
          />
          ${text.includes('{"$omitted":') && html`<${Notice}>Fields that are too long to show appear as <code>Omitted</code>. They keep their values.<//>`}
        <//>`}
    <//>
    ${state.error && html`<button onClick=${close}>Close</button>`}`;
}

function Card({ namespace, row: { id, text, bytes: size }, isEditable }) {
  const [, name] = splitNamespace(namespace);
  const label = id ? inline(parse(id)) : "without _id";
  const remove = () => call("documents/delete", { namespace, id });
  const save = () =>
    download(
      "documents/export",
      { query: { namespace, filter: `{"_id":{"$eq":${id}}}` }, format: "canonical" },
      `${name}.json`,
    );
  const isAbridged = text.includes('"$omitted":');
  return html`<li class="card">
    <${Code} tree=${parse(text)} label="Document ${label}" />
    <div class="actions">
      ${isAbridged && html`<small>${bytes(size)}</small>`}
      ${isAbridged && id && html`<${Button} label="Download" name="Download document ${label}" action=${save} changesData=${false} />`}
      ${
        isEditable &&
        id &&
        html`<${Opener} label="Edit" name="Edit document ${label}" isWide>
            ${(close) => html`<${Editor} namespace=${namespace} id=${id} close=${close} />`}
          <//>
          <${Action}
            label="Delete"
            name="Delete document ${label}"
            confirm=${name}
            action=${remove}
          >
            <p>This deletes one document of <b>${name}</b>.</p>
          <//>`
      }
    </div>
  </li>`;
}

/** The input of the columns of CSV. It starts with the fields of all results. */
function Columns({ namespace, parameters }) {
  const [database, name] = splitNamespace(namespace);
  async function load(signal) {
    const { filter, projection } = parseQuery(parameters);
    const pipeline = [
      { $match: filter },
      ...(projection.text === "{}" ? [] : [{ $project: projection }]),
      { $project: { fields: { $objectToArray: "$$ROOT" } } },
      { $unwind: { path: "$fields", includeArrayIndex: "position" } },
      { $group: { _id: "$fields.k", position: { $min: "$position" } } },
      { $sort: { position: 1, _id: 1 } },
    ];
    const reply = await command(
      database,
      { aggregate: name, pipeline, cursor: { batchSize: COLUMNS_MAX }, maxTimeMS: COLUMNS_MS_MAX },
      signal,
    );
    return reply.cursor.firstBatch.map((field) => field._id);
  }
  const { data = [], error } = useData(load, []);
  const help = error
    ? "The fields could not be listed. Give a field or a dotted path on each line."
    : "A field or a dotted path on each line.";
  return html`<${Field}
    label="Columns"
    name="columns"
    rows="6"
    value=${data.join("\n")}
    required
    help=${help}
  />`;
}

function Export({ namespace, parameters }) {
  const [format, setFormat] = useState("json");
  const formats = {
    json: "JSON, one document a line",
    canonical: "Canonical Extended JSON, with all types",
    csv: "CSV",
    bson: "BSON, as mongodump",
  };
  const save = ({ columns = "" }) => {
    const request = {
      query: requestOf(namespace, parameters),
      format,
      fields: columns.split(/\r?\n/).filter(Boolean),
    };
    return download(
      "documents/export",
      request,
      `${namespace}.${format === "canonical" ? "json" : format}`,
    );
  };
  return html`<${Action} label="Export" title="Export the results of the query" action=${save}>
    <${Field}
      label="Format"
      options=${formats}
      value=${format}
      onChange=${(event) => setFormat(event.target.value)}
    />
    ${format === "csv" && html`<${Columns} namespace=${namespace} parameters=${parameters} />`}
  <//>`;
}

function emptyText(filter, page) {
  if (page || !filter) return `There are no ${page ? "further " : ""}documents.`;
  const hasBareId = /:\s*["'][\da-f]{24}["']/i.test(filter);
  return `No document matches the filter.${hasBareId ? ' For an id, write ObjectId("…").' : ""}`;
}

export function Documents({ namespace, parameters, isEditable }) {
  const [database, name] = splitNamespace(namespace);
  const { filter, sort, projection } = parameters;
  const { page } = selectionOf(parameters);
  const [attempt, setAttempt] = useState(0);
  const form = useRef();
  const find = (signal) =>
    call("documents", { ...requestOf(namespace, parameters), skip: page * PAGE_DOCUMENTS }, signal);
  const state = useData(find, [filter, sort, projection, page, attempt]);
  const countAll = (signal) =>
    command(
      database,
      { count: name, query: parseQuery(parameters).filter, maxTimeMS: COUNT_MS_MAX },
      signal,
    );
  const total = useData(countAll, [filter, attempt]).data?.n;
  const onSubmit = (event) => (
    go(["collections", namespace], submitted(event)),
    setAttempt(attempt + 1)
  );
  const typedQuery = () => ({
    find: name,
    ...parseQuery(Object.fromEntries(new FormData(form.current))),
  });
  const card = (row, at) =>
    html`<${Card}
      key="${at} ${row.id}"
      namespace=${namespace}
      row=${row}
      isEditable=${isEditable}
    />`;
  return html`<form
      class="search bar"
      role="search"
      aria-label="Documents"
      ref=${form}
      onSubmit=${onSubmit}
    >
      <${Field}
        label="Filter"
        name="filter"
        value=${filter}
        class="mono"
        isWide
        placeholder='{ field: "value" }'
      />
      <${Field} label="Sort" name="sort" value=${sort} class="mono" placeholder="{ field: -1 }" />
      <${Field}
        label="Project"
        name="projection"
        value=${projection}
        class="mono"
        placeholder="{ field: 1 }"
      />
      <button class="primary">Find</button>
    </form>
    <div class="bar status">
      <span role="status">${total !== undefined && plural(total, "document")}</span>
      <div class="actions">
        <${Opener} label="Explain" title="Plan of the query" isWide>
          ${(close) => html`<${Explain} database=${database} query=${typedQuery} close=${close} />`}
        <//>
        <${Export} namespace=${namespace} parameters=${parameters} />
      </div>
    </div>
    <${Loaded} state=${state}>
      ${({ rows, hasMore }) =>
        html` ${
            rows.length
              ? html`<ul class="cards">
                  ${rows.map(card)}
                </ul>`
              : html`<p class="empty">${emptyText(filter, page)}</p>`
          }
          <${Pager}
            page=${page}
            size=${PAGE_DOCUMENTS}
            shown=${rows.length}
            total=${total}
            hasMore=${hasMore}
            onPage=${(next) => setParameters({ page: next })}
          />`}
    <//>`;
}

export function Insert({ namespace }) {
  const [database, name] = splitNamespace(namespace);
  function insert({ text }) {
    const documents = typed(text);
    return command(database, {
      insert: name,
      documents: documents.text.startsWith("[") ? documents : [documents],
    });
  }
  return html`<${Action}
    label="Insert document"
    kind="primary"
    submit="Insert"
    isWide
    action=${insert}
  >
    <${Field}
      label="Document, or an array of them"
      name="text"
      rows="12"
      placeholder='{ item: "tea", count: 3 }'
      help=${SYNTAX}
      required
    />
  <//>`;
}

export function Import({ namespace }) {
  const [result, setResult] = useState();
  async function upload({ file }) {
    setResult();
    if (file.size > IMPORT_BYTES_MAX)
      throw new Error(`the file exceeds ${bytes(IMPORT_BYTES_MAX)}: use “millpond import”`);
    const format = file.name.toLowerCase().match(/\.(csv|bson)$/)?.[1] ?? "json";
    setResult(await call(`documents/import?${new URLSearchParams({ namespace, format })}`, file));
  }
  return html`<${Action} label="Import" title="Import documents" staysOpen action=${upload}>
    <${Field}
      label="File"
      name="file"
      type="file"
      accept=".json,.ndjson,.jsonl,.csv,.bson"
      required
      help="JSON (an array, or one document a line), CSV with a header line, or a BSON dump."
    />
    ${
      result &&
      html`<${Notice} tone=${result.failed || result.stopped ? "warn" : "good"}>
          Imported
          ${plural(result.inserted, "document")}${result.failed > 0 && `; ${count(result.failed)} failed`}.
          ${result.stopped && ` Then the import stopped: ${result.stopped}.`}
        <//>
        ${
          result.failed > 0 &&
          html`<ul class="problems">
            ${result.errors.map((error) => html`<li>${error}</li>`)}
          </ul>`
        }`
    }
  <//>`;
}
