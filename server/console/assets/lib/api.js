// Requests to the node, and the hooks through which pages load and change data.

import { useEffect, useRef, useState } from "./html.js";
import { parse, toJson } from "./extjson.js";

/** A page refreshes at most every 5 s, and so that it waits for 1/200 of the time at most. */
const REFRESH_MS_MIN = 5_000;
const REFRESH_MS_MAX = 30_000;
const PAUSE_PER_WAIT = 200;

/** Receives `logged-out` at the end of a session, `changed` after an action, `done` after a form. */
export const events = new EventTarget();

/** Sends a request, and returns its response. Throws an error with a `hint` if it has failed. */
async function send(path, body, signal) {
  const isFile = body instanceof Blob;
  const headers = {
    "x-millpond-console": "1",
    authorization: `Bearer ${localStorage.getItem("token")}`,
    "content-type": isFile ? "application/octet-stream" : "application/json",
  };
  const request = { method: "POST", headers, body: isFile ? body : JSON.stringify(body), signal };
  const response = await fetch(`api/${path}`, request).catch(() => {
    throw Object.assign(new Error("this node does not respond"), {
      hint: "if it is down, open the console of another node",
    });
  });
  if (response.ok) return response;
  if (response.status === 401 && path !== "login") {
    localStorage.removeItem("token");
    events.dispatchEvent(new Event("logged-out"));
  }
  const isJson = response.headers.get("content-type") === "application/json";
  const { error, hint } = isJson ? await response.json() : { error: await response.text() };
  throw Object.assign(new Error(error), { hint, status: response.status });
}

/** Sends a request, and returns the JSON of its response. */
export async function call(path, body = {}, signal) {
  return (await send(path, body, signal)).json();
}

/** Text of Extended JSON that `command` inserts as it is. */
export class Raw {
  constructor(text) {
    this.text = text;
  }
}

/** Parses what a user has typed for a `command`. An empty text is an empty document. */
export const typed = (text) => new Raw(toJson(parse(text.trim() || "{}")));

function encode(value) {
  if (value instanceof Raw) return value.text;
  if (Array.isArray(value)) return `[${value.map(encode)}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([name, field]) => `${JSON.stringify(name)}:${encode(field)}`)}}`;
}

/** Runs a MongoDB command. Returns its reply, which also has its exact text as `$text`. */
export async function command(database, fields, signal) {
  const { reply, text } = await call("command", { database, command: encode(fields) }, signal);
  const failed = reply.writeErrors?.[0];
  if (failed && reply.n) events.dispatchEvent(new Event("changed"));
  if (failed)
    throw new Error(
      (reply.n ? `the first ${reply.n} were written, but not the next: ` : "") + failed.errmsg,
    );
  return { ...reply, $text: text };
}

/** Saves the response to a request as a file. */
export async function download(path, body, name) {
  const href = URL.createObjectURL(await (await send(path, body)).blob());
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Waits for some milliseconds, and then until the tab is visible. */
export async function pause(ms) {
  await new Promise((resume) => setTimeout(resume, ms));
  while (document.hidden) {
    await new Promise((resume) =>
      document.addEventListener("visibilitychange", resume, { once: true }),
    );
  }
}

/** Returns the pause after a refresh that began at `began`, so that it costs the node little. */
export function pauseAfter(began, msMin = REFRESH_MS_MIN) {
  return Math.min(Math.max(msMin, (performance.now() - began) * PAUSE_PER_WAIT), REFRESH_MS_MAX);
}

/**
 * Returns `{data, error}` of `load(signal)`. Loads again when `inputs` change, after each action,
 * and periodically if `isLive`. A failed refresh keeps the data.
 */
export function useData(load, inputs, { isLive = false } = {}) {
  const key = JSON.stringify(inputs);
  const [state, setState] = useState({});
  const [changes, setChanges] = useState(0);
  useEffect(() => {
    const count = () => setChanges((before) => before + 1);
    events.addEventListener("changed", count);
    return () => events.removeEventListener("changed", count);
  }, []);
  useEffect(() => {
    const control = new AbortController();
    const { signal } = control;
    (async () => {
      do {
        const began = performance.now();
        try {
          const data = await load(signal);
          if (!signal.aborted) setState({ key, data });
        } catch (error) {
          if (signal.aborted) return;
          setState((old) => ({ key, data: old.key === key ? old.data : undefined, error }));
        }
        if (isLive) await pause(pauseAfter(began));
      } while (isLive && !signal.aborted);
    })();
    return () => control.abort();
  }, [key, changes]);
  return state.key === key ? state : {};
}

/** Returns `{run, isBusy, error}`. `run` calls `action`, and resolves to whether that succeeded. */
export function useAction(action, { changesData = true } = {}) {
  const [state, setState] = useState({ isBusy: false });
  const isRunning = useRef(false);
  async function run(...args) {
    if (isRunning.current) return false;
    isRunning.current = true;
    setState({ isBusy: true });
    const error = await (async () => void (await action(...args)))().catch((thrown) => thrown);
    isRunning.current = false;
    setState({ isBusy: false, error });
    if (changesData && !error) events.dispatchEvent(new Event("changed"));
    return !error;
  }
  return { run, ...state };
}
