// Users with their roles, and ACLs.

import { html } from "../lib/html.js";
import { call, command, useData } from "../lib/api.js";
import {
  Action,
  Badge,
  Field,
  Loaded,
  NameFilter,
  Notice,
  Section,
  Table,
  Title,
} from "../lib/ui.js";

/** The numbers of Kafka's protocol. */
const RESOURCES = {
  2: "topic",
  3: "group",
  4: "cluster",
  5: "transactional id",
  6: "delegation token",
  7: "user",
};
const OPERATIONS = {
  2: "all",
  3: "read",
  4: "write",
  5: "create",
  6: "delete",
  7: "alter",
  8: "describe",
  9: "cluster action",
  10: "describe configs",
  11: "alter configs",
  12: "idempotent write",
  13: "create tokens",
  14: "describe tokens",
  15: "two-phase commit",
};
const [DENY, ALLOW] = [2, 3];
const [LITERAL, PREFIXED] = [3, 4];
const CLUSTER = { resource: 4, name: "kafka-cluster" };

const ROLES_HELP =
  "With commas, such as read@shop, readWrite@shop, clusterMonitor or root. Roles cover collections; topics and groups need ACLs.";
const roleText = ({ role, db }) => (db === "admin" ? role : `${role}@${db}`);

function parseRoles(text) {
  const parts = text
    .split(",")
    .map((it) => it.trim().split("@"))
    .filter(([role]) => role);
  return parts.map(([role, db = "admin"]) => ({ role, db }));
}

function UserActions({ user: { user, db, roles } }) {
  const update = (values) =>
    command(db, {
      updateUser: user,
      roles: parseRoles(values.roles),
      pwd: values.password || undefined,
    });
  return html`<div class="actions">
    <${Action} label="Edit" name="Edit user ${user}" submit="Save" action=${update}>
      <${Field}
        label="Roles"
        name="roles"
        value=${roles.map(roleText).join(", ")}
        help=${ROLES_HELP}
      />
      <${Field}
        label="New password"
        name="password"
        type="password"
        autocomplete="new-password"
        placeholder="Unchanged"
      />
    <//>
    <${Action}
      label="Delete"
      name="Delete user ${user}"
      confirm=${user}
      action=${() => command(db, { dropUser: user })}
    >
      <p>The user can no longer log in. The user's ACLs stay.</p>
    <//>
  </div>`;
}

function AddAcl() {
  function add({ user, permission, operation, resource, name }) {
    const isPrefix = name.length > 1 && name.endsWith("*");
    const target =
      Number(resource) === CLUSTER.resource
        ? CLUSTER
        : { resource: Number(resource), name: isPrefix ? name.slice(0, -1) : name };
    const rule = {
      permission: Number(permission),
      operation: Number(operation),
      pattern: isPrefix && target !== CLUSTER ? PREFIXED : LITERAL,
    };
    return call("acls/alter", {
      add: [{ principal: `User:${user}`, host: "*", ...target, ...rule }],
    });
  }
  return html`<${Action} label="Add ACL" submit="Add" action=${add}>
    <${Field} label="User" name="user" required help="* for all users." />
    <${Field}
      label="Permission"
      name="permission"
      options=${{ [ALLOW]: "allow", [DENY]: "deny" }}
      value=${ALLOW}
    />
    <${Field}
      label="Operation"
      name="operation"
      options=${Object.entries(OPERATIONS).slice(0, 11)}
      value="3"
    />
    <${Field}
      label="Kind of resource"
      name="resource"
      options=${Object.entries(RESOURCES).slice(0, 4)}
    />
    <${Field}
      label="Name of the resource"
      name="name"
      help="orders, a prefix such as shop.*, or * for all. A collection is a topic."
    />
  <//>`;
}

function Acls({ acls }) {
  const user = (acl) => acl.principal.replace(/^User:/, "");
  const target = (acl) =>
    acl.resource === CLUSTER.resource ? "" : acl.name + (acl.pattern === PREFIXED ? "*" : "");
  const remove = (acl) => {
    const text = `${OPERATIONS[acl.operation]} on ${RESOURCES[acl.resource]} ${target(acl)} for ${user(acl)}`;
    return html`<${Action}
      label="Delete"
      name="Delete the ACL ${text}"
      confirm=${user(acl)}
      action=${() => call("acls/alter", { remove: [acl] })}
    />`;
  };
  const columns = [
    ["User", user, "name"],
    [
      "Permission",
      (acl) =>
        html`<${Badge} tone=${acl.permission === ALLOW ? "good" : "bad"}
          >${acl.permission === ALLOW ? "allow" : "deny"}<//
        >`,
    ],
    ["Operation", (acl) => OPERATIONS[acl.operation]],
    ["Resource", (acl) => html`${RESOURCES[acl.resource]} <code>${target(acl)}</code>`, "name"],
    ["Host", (acl) => acl.host],
    ["Actions", remove],
  ];
  return html`<${Table}
    label="ACLs"
    rows=${acls}
    columns=${columns}
    keyOf=${(acl) => JSON.stringify(acl)}
    empty="There are no ACLs."
  />`;
}

export function Users({ parameters: { filter = "" } }) {
  const users = useData(
    (signal) => command("admin", { usersInfo: { forAllDBs: true } }, signal),
    [],
  );
  const acls = useData((signal) => call("acls", {}, signal), []);
  const session = useData(() => call("session"), []).data;
  const create = ({ name, password, roles }) =>
    command("admin", { createUser: name, pwd: password, roles: parseRoles(roles) });
  const columns = [
    ["Name", (it) => it.user, "name"],
    [
      "Roles",
      (it) => it.roles.map(roleText).join(", ") || html`<span class="muted">none</span>`,
      "name",
    ],
    ["Logs in by", (it) => it.mechanisms?.join(", ") || "certificate"],
    ["Actions", (it) => html`<${UserActions} user=${it} />`],
  ];
  return html`<${Title} text="Users">
      <${Action} label="Create user" kind="primary" submit="Create" action=${create}>
        <${Field} label="Name" name="name" required />
        <${Field}
          label="Password"
          name="password"
          type="password"
          autocomplete="new-password"
          required
        />
        <${Field} label="Roles" name="roles" help=${ROLES_HELP} />
      <//>
    <//>
    ${
      session &&
      !session.checksRights &&
      html`<${Notice} tone="warn">
        ${session.needsLogin ? "Every user may do everything" : "Clients need no login, and may do everything"}.
        Roles and ACLs apply once the server runs with <code>--authenticate</code>, and without
        <code>--authorize=false</code>.
      <//>`
    }
    <div class="bar"><${NameFilter} label="Filter by user" value=${filter} /></div>
    <${Loaded} state=${users}>
      ${(data) => html`<${Table} label="Users" rows=${data.users.filter((it) => it.user.includes(filter))} columns=${columns} keyOf=${(it) => it.user} empty="There are no users." />`}
    <//>
    <${Section} title="ACLs" actions=${html`<${AddAcl} />`}>
      <${Loaded} state=${acls}
        >${(data) => html`<${Acls} acls=${data.acls.filter((acl) => acl.principal.includes(filter))} />`}<//
      >
    <//>`;
}
