// Parse Server as it is installed:  parse.js MONGODB_URI PORT
import { ParseServer } from "parse-server";

const [databaseURI, port] = process.argv.slice(2);
await ParseServer.startApp({
  databaseURI,
  port: Number(port),
  host: "127.0.0.1",
  appId: "app",
  masterKey: "master",
  maintenanceKey: "maintenance",
  serverURL: `http://127.0.0.1:${port}/parse`,
  mountPath: "/parse",
  allowClientClassCreation: true,
  logsFolder: null,
  silent: true,
});
