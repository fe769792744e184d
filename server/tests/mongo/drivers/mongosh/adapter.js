// Runs steps with the API of mongosh. See ../README.md for the protocol.
const updated = (result) => [result.matchedCount, result.modifiedCount, result.insertedId];
const written = (result) => [result.insertedCount, result.modifiedCount, result.deletedCount];

function run(session, step) {
  const { filter, update, document, sort, projection, skip, limit, upsert, arrayFilters } = step;
  const db = session.getDatabase(step.db);
  const c = db.getCollection(step.collection);
  switch (step.op) {
    case "insertOne": return c.insertOne(document).insertedId;
    case "insertMany": {
      const result = c.insertMany(step.documents, { ordered: step.ordered });
      return Object.keys(result.insertedIds).length;
    }
    case "find":
      return c.find(filter, projection).sort(sort).skip(skip).limit(limit).batchSize(2).toArray();
    case "closeCursor": {
      const cursor = c.find(filter).batchSize(2);
      const first = cursor.next();
      cursor.close();
      return first;
    }
    case "aggregate": return c.aggregate(step.pipeline, { batchSize: 2 }).toArray();
    case "count": return c.countDocuments(filter);
    case "estimatedCount": return c.estimatedDocumentCount();
    case "distinct": return c.distinct(step.field, filter);
    case "updateOne": return updated(c.updateOne(filter, update, { upsert, arrayFilters }));
    case "updateMany": return updated(c.updateMany(filter, update));
    case "replaceOne": return updated(c.replaceOne(filter, document));
    case "deleteOne": return c.deleteOne(filter).deletedCount;
    case "deleteMany": return c.deleteMany(filter).deletedCount;
    case "findOneAndUpdate":
      return c.findOneAndUpdate(filter, update, { sort, upsert, returnDocument: "after" });
    case "findOneAndDelete": return c.findOneAndDelete(filter);
    case "bulkWrite":
      return written(c.bulkWrite([
        { insertOne: { document } },
        { updateOne: { filter, update } },
        { deleteOne: { filter: step.delete } },
      ]));
    case "clientBulkWrite":
      return written(db.getMongo().bulkWrite([
        { namespace: `${step.db}.${step.other}`, name: "insertOne", document },
        { namespace: c.getFullName(), name: "updateOne", filter, update },
        { namespace: c.getFullName(), name: "deleteOne", filter: step.delete },
      ]));
    case "create": return void db.createCollection(step.collection);
    case "drop": return void c.drop();
    case "dropDatabase": return void db.dropDatabase();
    case "listCollections": return db.getCollectionNames();
    case "listDatabases": return db.getMongo().getDBNames();
    case "command": return db.runCommand(step.command);
    case "transaction":
      return session.withTransaction(() => {
        const values = [];
        for (const inner of step.steps) values.push(run(session, inner) ?? null);
        return values;
      });
    case "abort": return void session.abortTransaction();
    case "watch": {
      const { startAt: startAtOperationTime, resumeAfter } = step;
      const stream = c.watch([], { startAtOperationTime, resumeAfter, batchSize: 2 });
      stream.disableBlockWarnings();
      const events = [];
      while (events.length < limit) events.push(stream.next());
      stream.close();
      return events;
    }
    default: throw new Error(`unknown step ${step.op}`);
  }
}

const sessions = [];

async function outcome(step, index) {
  try {
    globalThis.client ??= Mongo(process.env.URI);
    sessions[index] ??= client.startSession({ causalConsistency: true });
    return { value: run(sessions[index], step) ?? null };
  } catch (error) {
    return { code: error.code ?? new Map(error.writeErrors).get(0)?.code, message: error.message };
  }
}

// The shell exits when the value of the script has settled.
new Promise((resolve) => require("readline").createInterface(process.stdin)
  .on("line", async (line) => {
    const results = await Promise.all(Array.from(EJSON.parse(line).steps, outcome));
    print(EJSON.stringify({ results }));
  })
  .on("close", resolve));
