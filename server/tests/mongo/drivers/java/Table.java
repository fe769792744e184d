import static com.mongodb.client.model.Filters.*;
import static com.mongodb.client.model.Updates.inc;

import com.mongodb.client.*;
import java.util.*;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.bson.Document;

/**
 * Checks that a Kafka Streams table of a collection's topic first gets the state and then the
 * changes. Arguments: the connection string, and Kafka's settings as NAME=VALUE.
 */
public class Table {
  public static void main(String[] args) throws Exception {
    var settings = new Properties();
    for (var setting : Arrays.copyOfRange(args, 1, args.length)) {
      settings.load(new java.io.StringReader(setting));
    }
    var builder = new StreamsBuilder();
    var strings = Consumed.with(Serdes.String(), Serdes.String());
    builder.table("streams.orders", strings, Materialized.as("orders"));
    try (var client = MongoClients.create(args[0]);
        var streams = new KafkaStreams(builder.build(), settings)) {
      var orders = client.getDatabase("streams").getCollection("orders");
      write(orders, 0);
      streams.start();
      awaitEqual(streams, orders, 400);
      write(orders, 1);
      awaitEqual(streams, orders, 700);
    }
  }

  /** Inserts 500 orders, then updates a third of all ids and deletes a fifth. */
  static void write(MongoCollection<Document> orders, int round) {
    for (int i = 0; i < 500; i++) {
      orders.insertOne(new Document("_id", 500 * round + i).append("at", new Date()));
    }
    orders.updateMany(mod("_id", 3, 0), inc("total", 2.5));
    orders.deleteMany(mod("_id", 5, round));
  }

  static void awaitEqual(KafkaStreams streams, MongoCollection<Document> orders, int count)
      throws InterruptedException {
    var expected = new HashMap<String, Document>();
    orders.find().forEach(order -> expected.put(order.get("_id").toString(), order));
    if (expected.size() != count) throw new AssertionError(expected.size() + " documents");
    for (int attempt = 0; !rows(streams).equals(expected); attempt++) {
      if (attempt == 300) throw new AssertionError("the table differs: " + rows(streams));
      Thread.sleep(200);
    }
  }

  static Map<String, Document> rows(KafkaStreams streams) {
    var rows = new HashMap<String, Document>();
    if (streams.state() != KafkaStreams.State.RUNNING) return rows;
    var type = QueryableStoreTypes.<String, String>keyValueStore();
    try (var all = streams.store(StoreQueryParameters.fromNameAndType("orders", type)).all()) {
      all.forEachRemaining(row -> rows.put(row.key, Document.parse(row.value)));
    }
    return rows;
  }
}
