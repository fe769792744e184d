// A Payload site behind Payload's own REST handler:  payload.js MONGODB_URI PORT
import { createServer } from "node:http";
import { mongooseAdapter } from "@payloadcms/db-mongodb";
import { buildConfig, getPayload, handleEndpoints } from "payload";

const [url, port] = process.argv.slice(2);
const anyone = { read: () => true, create: () => true, update: () => true };

/** Writes to a second collection in the transaction of the post, and may then fail. */
async function audit({ doc, req }) {
  await req.payload.create({ collection: "audits", data: { title: doc.title }, req });
  if (doc.title.startsWith("fail")) throw new Error("refused after both writes");
}

const title = { name: "title", type: "text", unique: true };
const config = buildConfig({
  secret: "secret",
  telemetry: false,
  typescript: { autoGenerate: false },
  logger: { options: { level: "fatal" } },
  db: mongooseAdapter({ url, ensureIndexes: true }),
  collections: [
    { slug: "users", auth: true, access: anyone, fields: [] },
    { slug: "audits", access: anyone, fields: [title] },
    {
      slug: "posts",
      access: anyone,
      versions: true,
      hooks: { afterChange: [audit] },
      fields: [title, { name: "place", type: "point" }],
    },
  ],
});
await getPayload({ config });

createServer(async (incoming, outgoing) => {
  const { method, headers } = incoming;
  const body = method === "GET" ? null : Buffer.concat(await incoming.toArray());
  const request = new Request(`http://127.0.0.1:${port}${incoming.url}`, { method, headers, body });
  const response = await handleEndpoints({ config, request });
  outgoing.writeHead(response.status).end(await response.text());
}).listen(Number(port), "127.0.0.1");
