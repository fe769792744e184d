"""Real clients of both protocols, which write numbers and later check them."""

import collections
import itertools
import threading
import time

import confluent_kafka
import pymongo

from cluster import until

PAUSE_SECS = 0.2
TOPIC, PARTITIONS = "numbers", 6


def kafka_settings(cluster):
    return {
        "bootstrap.servers": cluster.address,
        "security.protocol": "sasl_ssl",
        "ssl.ca.location": cluster.authority(),
        "sasl.mechanisms": "SCRAM-SHA-512",
        "sasl.username": "root",
        "sasl.password": cluster.secret("superuser", "password"),
        "log_level": 0,
    }


def mongo(cluster, password=None, **options):
    password = password or cluster.secret("superuser", "password")
    uri = f"mongodb://root:{password}@{cluster.address}/?tls=true&tlsCAFile={cluster.authority()}"
    return pymongo.MongoClient(uri, **options)


def consume(cluster, topic, partitions):
    """Returns all numbers of a topic."""
    settings = {"group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(kafka_settings(cluster) | settings)
    start = confluent_kafka.OFFSET_BEGINNING
    consumer.assign([confluent_kafka.TopicPartition(topic, it, start) for it in range(partitions)])
    numbers, ended = [], set()

    def has_ended():
        for message in consumer.consume(10_000, 1):
            if not message.error():
                numbers.append(int(message.value()))
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                ended.add(message.partition())
        return len(ended) == partitions

    until(f"{topic} is read", has_ended)
    consumer.close()
    return numbers


class Writer(threading.Thread):
    """Writes 0, 1, 2 and so on. A write that fails is not repeated, except by the driver."""

    def __init__(self, name, write, read):
        super().__init__(name=name, daemon=True)
        self.write, self.read = write, read
        self.acknowledged, self.errors, self.slowest_secs = [], [], 0
        self.is_stopping = threading.Event()
        self.start()

    def run(self):
        for number in itertools.count():
            began = time.monotonic()
            try:
                self.write(number)
                self.acknowledged.append(number)
            except (pymongo.errors.PyMongoError, confluent_kafka.KafkaException) as error:
                self.errors.append(error)
            self.slowest_secs = max(self.slowest_secs, time.monotonic() - began)
            if self.is_stopping.wait(PAUSE_SECS):
                return

    def check(self):
        """Waits for further writes, and checks that each acknowledged one is stored once."""
        count = len(self.acknowledged) + PARTITIONS
        until(f"{self.name} acknowledges writes", lambda: len(self.acknowledged) >= count)
        acknowledged = list(self.acknowledged)
        stored = collections.Counter(self.read())
        lost = [number for number in acknowledged if number not in stored]
        repeated = [number for number, times in stored.items() if times > 1]
        assert not lost and not repeated, f"{self.name}: lost {lost}, repeated {repeated}"
        slowest, self.slowest_secs = self.slowest_secs, 0
        errors, self.errors = self.errors, []
        failed = f", {len(errors)} failed ({str(errors[0])[:200]})" if errors else ""
        return f"{self.name}: {len(acknowledged)} writes so far, slowest {slowest:.1f} s{failed}"

    def stop(self):
        self.is_stopping.set()
        self.join()


def kafka_writer(cluster):
    cluster.millpond("topic", "create", TOPIC, "--partitions", PARTITIONS)
    settings = {"acks": "all", "enable.idempotence": True, "message.timeout.ms": 120_000}
    producer = confluent_kafka.Producer(kafka_settings(cluster) | settings)

    def write(number):
        results = []
        on_delivery = lambda error, _: results.append(error)
        producer.produce(TOPIC, str(number), partition=number % PARTITIONS, on_delivery=on_delivery)
        producer.flush()
        if results != [None]:
            raise confluent_kafka.KafkaException(results)

    return Writer("Kafka", write, lambda: consume(cluster, TOPIC, PARTITIONS))


def mongo_writer(cluster):
    """Appends to arrays, where a repeated write shows. That of an insert would be refused."""
    numbers = mongo(cluster, w="majority").test.numbers

    def write(number):
        numbers.update_one({"_id": number // 50}, {"$push": {"all": number}}, upsert=True)

    def read():
        with mongo(cluster) as client:
            return [number for it in client.test.numbers.find() for number in it["all"]]

    return Writer("MongoDB", write, read)
