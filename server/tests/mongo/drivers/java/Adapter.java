import com.mongodb.*;
import com.mongodb.client.*;
import com.mongodb.client.model.*;
import com.mongodb.client.model.bulk.ClientNamespacedWriteModel;
import com.mongodb.client.result.UpdateResult;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.Stream;
import org.bson.*;

/** Runs steps with the Java driver. See ../README.md for the protocol. */
public record Adapter(ClientSession session, Document step) {
  static final MongoClient client = MongoClients.create(System.getenv("URI"));

  public static void main(String[] args) throws Exception {
    var causal = ClientSessionOptions.builder().causallyConsistent(true).build();
    var sessions = new HashMap<Integer, ClientSession>();
    var pool = Executors.newCachedThreadPool();
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      var running = new ArrayList<Future<Document>>();
      for (var step : Document.parse(lines.nextLine()).getList("steps", Document.class)) {
        var session = sessions.computeIfAbsent(running.size(), i -> client.startSession(causal));
        running.add(pool.submit(new Adapter(session, step)::outcome));
      }
      var results = new ArrayList<Document>();
      for (var future : running) results.add(future.get());
      System.out.println(new Document("results", results).toJson());
    }
    pool.shutdown();
    client.close();
  }

  Object run() {
    var db = client.getDatabase(step.getString("db"));
    var c = db.getCollection(step.getString("collection"));
    var filter = field("filter");
    return switch (step.getString("op")) {
      case "insertOne" -> c.insertOne(session, field("document")).getInsertedId();
      case "insertMany" -> c.insertMany(session, list("documents"),
          new InsertManyOptions().ordered(step.getBoolean("ordered"))).getInsertedIds().size();
      case "find" -> drain(c.find(session, filter).projection(field("projection"))
          .sort(field("sort")).skip(step.getInteger("skip")).limit(step.getInteger("limit")));
      case "closeCursor" -> {
        try (var cursor = c.find(session, filter).batchSize(2).cursor()) {
          yield cursor.next();
        }
      }
      case "aggregate" -> drain(c.aggregate(session, list("pipeline")));
      case "count" -> c.countDocuments(session, filter);
      case "estimatedCount" -> c.estimatedDocumentCount();
      case "distinct" -> drain(c.distinct(session, step.getString("field"), filter, String.class));
      case "updateOne" -> {
        var options = new UpdateOptions().upsert(step.getBoolean("upsert"))
            .arrayFilters(list("arrayFilters"));
        yield updated(step.get("update") instanceof Document update
            ? c.updateOne(session, filter, update, options)
            : c.updateOne(session, filter, list("update"), options));
      }
      case "updateMany" -> updated(c.updateMany(session, filter, field("update")));
      case "replaceOne" -> updated(c.replaceOne(session, filter, field("document")));
      case "deleteOne" -> c.deleteOne(session, filter).getDeletedCount();
      case "deleteMany" -> c.deleteMany(session, filter).getDeletedCount();
      case "findOneAndUpdate" -> c.findOneAndUpdate(session, filter, field("update"),
          new FindOneAndUpdateOptions().sort(field("sort")).upsert(step.getBoolean("upsert"))
              .returnDocument(ReturnDocument.AFTER));
      case "findOneAndDelete" -> c.findOneAndDelete(session, filter);
      case "bulkWrite" -> {
        var bulk = c.bulkWrite(session, List.of(
            new InsertOneModel<>(field("document")),
            new UpdateOneModel<>(filter, field("update")),
            new DeleteOneModel<>(field("delete"))));
        yield List.of(bulk.getInsertedCount(), bulk.getModifiedCount(), bulk.getDeletedCount());
      }
      case "clientBulkWrite" -> {
        var other = db.getCollection(step.getString("other"));
        var bulk = client.bulkWrite(session, List.of(
            ClientNamespacedWriteModel.insertOne(other.getNamespace(), field("document")),
            ClientNamespacedWriteModel.updateOne(c.getNamespace(), filter, field("update")),
            ClientNamespacedWriteModel.deleteOne(c.getNamespace(), field("delete"))));
        yield List.of(bulk.getInsertedCount(), bulk.getModifiedCount(), bulk.getDeletedCount());
      }
      case "create" -> { db.createCollection(session, step.getString("collection")); yield null; }
      case "drop" -> { c.drop(session); yield null; }
      case "dropDatabase" -> { db.drop(session); yield null; }
      case "listCollections" -> drain(db.listCollectionNames(session));
      case "listDatabases" -> drain(client.listDatabaseNames(session));
      case "command" -> db.runCommand(session, field("command"));
      case "transaction" -> session.withTransaction(
          () -> list("steps").stream().map(inner -> new Adapter(session, inner).run()).toList());
      case "abort" -> { session.abortTransaction(); yield null; }
      case "watch" -> {
        var watch = c.watch(session).batchSize(2);
        if (step.get("startAt") instanceof BsonTimestamp time) watch.startAtOperationTime(time);
        else watch.resumeAfter(field("resumeAfter").toBsonDocument());
        try (var stream = watch.withDocumentClass(Document.class).cursor()) {
          yield Stream.generate(stream::next).limit(step.getInteger("limit")).toList();
        }
      }
      default -> throw new IllegalArgumentException("unknown step " + step);
    };
  }

  Document outcome() {
    try {
      return new Document("value", run());
    } catch (MongoException error) {
      return new Document("code", code(error)).append("message", error + " " + error.getCause());
    }
  }

  Document field(String name) {
    return step.get(name, Document.class);
  }

  List<Document> list(String name) {
    return step.getList(name, Document.class);
  }

  static Object drain(MongoIterable<?> cursor) {
    return cursor.batchSize(2).into(new ArrayList<Object>());
  }

  static Object updated(UpdateResult r) {
    return Arrays.asList(r.getMatchedCount(), r.getModifiedCount(), r.getUpsertedId());
  }

  static int code(MongoException error) {
    if (error instanceof MongoBulkWriteException e) return e.getWriteErrors().get(0).getCode();
    if (error instanceof ClientBulkWriteException e) return e.getWriteErrors().get(0).getCode();
    return error.getCode();
  }
}
