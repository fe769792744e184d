// The frame of the console: the login, the navigation, and the choice of the page.

import { html, render, useEffect, useErrorBoundary, useRef, useState } from "./lib/html.js";
import { call, events, useAction, useData } from "./lib/api.js";
import { current, link } from "./lib/route.js";
import { Button, Confirmation, Failure, Field, Title, submitted } from "./lib/ui.js";
import { Backups } from "./pages/backups.js";
import { Balancer } from "./pages/balancer.js";
import { Capacity } from "./pages/capacity.js";
import { Cluster } from "./pages/cluster.js";
import { Collections } from "./pages/collections.js";
import { Groups } from "./pages/groups.js";
import { Migrations } from "./pages/migrations.js";
import { Overview } from "./pages/overview.js";
import { Projections } from "./pages/projections.js";
import { Regions } from "./pages/regions.js";
import { SlowQueries } from "./pages/slow.js";
import { Topics } from "./pages/topics.js";
import { Transactions } from "./pages/transactions.js";
import { Users } from "./pages/users.js";

/** The first part of each page's path, its label and its component. */
const PAGES = [
  ["", "Overview", Overview],
  ["topics", "Topics", Topics],
  ["collections", "Collections", Collections],
  ["groups", "Consumer groups", Groups],
  ["transactions", "Transactions", Transactions],
  ["projections", "Projections", Projections],
  ["slow", "Slow queries", SlowQueries],
  ["cluster", "Cluster", Cluster],
  ["regions", "Regions", Regions],
  ["balancer", "Balancer", Balancer],
  ["capacity", "Capacity", Capacity],
  ["backups", "Backups", Backups],
  ["migrations", "Migrations", Migrations],
  ["users", "Users", Users],
];

function Theme() {
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? "system");
  useEffect(() => {
    localStorage.setItem("theme", theme);
    document.documentElement.dataset.theme = theme;
  }, [theme]);
  const options = { system: "As the system", light: "Light", dark: "Dark" };
  return html`<${Field}
    label="Theme"
    options=${options}
    value=${theme}
    onChange=${(event) => setTheme(event.target.value)}
  />`;
}

const Brand = () =>
  html`<a class="brand" href="#/"><img src="assets/icon.svg" alt="" />Millpond</a>`;

async function logIn(values) {
  localStorage.setItem("token", (await call("login", values)).token);
}

function Login() {
  const { run, isBusy, error } = useAction(logIn);
  return html`<main class="login">
    <${Brand} />
    <${Title} text="Log in" />
    <form onSubmit=${(event) => run(submitted(event))}>
      <${Field} label="User" name="user" autocomplete="username" required autofocus />
      <${Field}
        label="Password"
        name="password"
        type="password"
        autocomplete="current-password"
        required
      />
      <${Failure} error=${error} />
      <button class="primary" aria-disabled=${isBusy}>Log in</button>
    </form>
  </main>`;
}

/** Shows a page, or the error with which it has failed. */
function Page({
  route: {
    path: [first, ...path],
    parameters,
  },
}) {
  const [error] = useErrorBoundary(console.error);
  const [, , Component] = PAGES.find(([name]) => name === first) ?? [];
  if (error) return html`<${Title} text="This page has failed" /><${Failure} error=${error} />`;
  if (!Component) return html`<${Title} text="There is no such page" />`;
  return html`<${Component} path=${path} parameters=${parameters} />`;
}

function Frame({ session }) {
  const [route, setRoute] = useState(current);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const [place, isFirst] = [link(route.path), useRef(true)];
  const focusPage = () => document.querySelector("h1")?.focus();
  useEffect(() => {
    const update = () => setRoute(current());
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  useEffect(() => {
    // A screen reader then announces the new page.
    if (!isFirst.current) focusPage();
    isFirst.current = false;
    setMenuOpen(false);
  }, [place]);
  const entry = ([name, label]) =>
    html`<a href=${link([name])} aria-current=${name === route.path[0] ? "page" : undefined}
      >${label}</a
    >`;
  return html`<header class="side ${isMenuOpen ? "open" : ""}">
      <button class="skip" onClick=${focusPage}>Skip to the page</button>
      <${Brand} />
      <button class="menu" aria-expanded=${isMenuOpen} onClick=${() => setMenuOpen(!isMenuOpen)}>
        Menu
      </button>
      <nav aria-label="Main">${PAGES.map(entry)}</nav>
      <div class="account">
        <${Theme} />
        <small
          >Served by node ${session.node}${session.user !== null && ` to ${session.user}`}</small
        >
        ${session.needsLogin && html`<${Button} label="Log out" action=${() => call("logout")} />`}
      </div>
    </header>
    <main><${Page} key=${place} route=${route} /><${Confirmation} /></main>`;
}

function App() {
  const [logouts, setLogouts] = useState(0);
  useEffect(
    () => events.addEventListener("logged-out", () => setLogouts((before) => before + 1)),
    [],
  );
  const { data: session, error } = useData(() => call("session"), [logouts]);
  if (error && !session) {
    return html`<main class="login">
      <${Title} text="The console is not available" /><${Failure} error=${error} />
      <${Button} label="Try again" action=${() => {}} />
    </main>`;
  }
  if (!session) return null;
  return session.needsLogin && session.user === null
    ? html`<${Login} />`
    : html`<${Frame} session=${session} />`;
}

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "system";
document.body.replaceChildren();
render(html`<${App} />`, document.body);
