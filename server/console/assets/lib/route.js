// Addresses of pages: `#/topics/orders/settings?filter=x`. They can be bookmarked and shared.

/** Returns the link to a path, with the parameters that have a value. */
export function link(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return `#/${path.map(encodeURIComponent).join("/")}${query.size ? `?${query}` : ""}`;
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** Returns the `path` and the `parameters` of the present address. */
export function current() {
  const [, path, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/);
  return {
    path: path.split("/").map(decode),
    parameters: Object.fromEntries(new URLSearchParams(query)),
  };
}

/** Opens a page. */
export function go(path, parameters) {
  location.hash = link(path, parameters);
}

/** Changes parameters of the present page, without an entry in the browser's history. */
export function setParameters(changes) {
  const { path, parameters } = current();
  location.replace(link(path, { ...parameters, ...changes }));
}

/** Splits `database.collection`. */
export function splitNamespace(namespace) {
  const [database, ...rest] = namespace.split(".");
  return [database, rest.join(".")];
}
