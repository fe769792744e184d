// Runs steps with the Node driver. See ../README.md for the protocol.
const { MongoClient, BSON: { EJSON } } = require("mongodb");

const client = new MongoClient(process.env.URI);
const updated = (result) => [result.matchedCount, result.modifiedCount, result.upsertedId];
const written = (result) => [result.insertedCount, result.modifiedCount, result.deletedCount];

async function run(session, step) {
  const { filter, update, document, sort, projection, skip, limit, upsert, arrayFilters } = step;
  const db = client.db(step.db);
  const c = db.collection(step.collection);
  switch (step.op) {
    case "insertOne": return (await c.insertOne(document, { session })).insertedId;
    case "insertMany":
      return (await c.insertMany(step.documents, { session, ordered: step.ordered })).insertedCount;
    case "find":
      return c.find(filter, { session, sort, projection, skip, limit, batchSize: 2 }).toArray();
    case "closeCursor": {
      const cursor = c.find(filter, { session, batchSize: 2 });
      return cursor.next().finally(() => cursor.close());
    }
    case "aggregate": return c.aggregate(step.pipeline, { session, batchSize: 2 }).toArray();
    case "count": return c.countDocuments(filter, { session });
    case "estimatedCount": return c.estimatedDocumentCount();
    case "distinct": return c.distinct(step.field, filter, { session });
    case "updateOne":
      return updated(await c.updateOne(filter, update, { session, upsert, arrayFilters }));
    case "updateMany": return updated(await c.updateMany(filter, update, { session }));
    case "replaceOne": return updated(await c.replaceOne(filter, document, { session }));
    case "deleteOne": return (await c.deleteOne(filter, { session })).deletedCount;
    case "deleteMany": return (await c.deleteMany(filter, { session })).deletedCount;
    case "findOneAndUpdate":
      return c.findOneAndUpdate(filter, update, { session, sort, upsert, returnDocument: "after" });
    case "findOneAndDelete": return c.findOneAndDelete(filter, { session });
    case "bulkWrite":
      return written(await c.bulkWrite([
        { insertOne: { document } },
        { updateOne: { filter, update } },
        { deleteOne: { filter: step.delete } },
      ], { session }));
    case "clientBulkWrite":
      return written(await client.bulkWrite([
        { namespace: `${step.db}.${step.other}`, name: "insertOne", document },
        { namespace: c.namespace, name: "updateOne", filter, update },
        { namespace: c.namespace, name: "deleteOne", filter: step.delete },
      ], { session, verboseResults: true }));
    case "create": return void await db.createCollection(step.collection, { session });
    case "drop": return void await c.drop({ session });
    case "dropDatabase": return void await db.dropDatabase({ session });
    case "listCollections": return db.listCollections({}, { session }).map((c) => c.name).toArray();
    case "listDatabases": return (await db.admin().listDatabases()).databases.map((db) => db.name);
    case "command": return db.command(step.command, { session });
    case "transaction":
      return session.withTransaction(async () => {
        const values = [];
        for (const inner of step.steps) values.push(await run(session, inner) ?? null);
        return values;
      });
    case "abort": return void await session.abortTransaction();
    case "watch": {
      const { startAt: startAtOperationTime, resumeAfter } = step;
      const events = [];
      for await (const event of c.watch([], { startAtOperationTime, resumeAfter, batchSize: 2 })) {
        if (events.push(event) === limit) break;
      }
      return events;
    }
    default: throw new Error(`unknown step ${step.op}`);
  }
}

const sessions = [];

async function outcome(step, index) {
  try {
    sessions[index] ??= client.startSession({ causalConsistency: true });
    return { value: await run(sessions[index], step) ?? null };
  } catch (error) {
    return { code: error.code ?? error.writeErrors?.get(0)?.code, message: error.message };
  }
}

require("readline").createInterface(process.stdin)
  .on("line", async (line) => {
    const results = await Promise.all(EJSON.parse(line).steps.map(outcome));
    console.log(EJSON.stringify({ results }));
  })
  .on("close", () => client.close());
