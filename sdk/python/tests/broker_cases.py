"""Tests of the sources, the publishers and ClusterConsumer against real servers.

TestSDKCases in tests/sql/brokers starts the servers. Faults are in the conformance suite.
"""

import asyncio
import contextlib
import http.server
import json
import os
import socket
import subprocess
import sys
import threading
import time
import types
import uuid
from concurrent.futures import Future, ThreadPoolExecutor

import aiokafka
import confluent_kafka
import httpx
import kvonce
import pika
import psycopg
import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from faststream.kafka import KafkaBroker, TestKafkaBroker
from kvonce.faststream import subscribe
from kvonce.kafka import KafkaPublisher, KafkaSource
from kvonce.rabbitmq import RabbitPublisher, RabbitSource

pytestmark = pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")

KAFKA = {"bootstrap.servers": os.environ["KVONCE_TEST_KAFKA"]}
AMQP = f"amqp://admin:admin@{os.environ['KVONCE_TEST_RABBITMQ']}"
WORKER = AMQP.replace("admin", "worker")
CLUSTER = os.environ["KVONCE_TEST_HTTP"]
MONTH = 30 * 86400


def eventually(condition):
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return result


class Kafka:
    def __init__(self, partitions=1, dead=None):
        self.name = f"py-{uuid.uuid4().hex[:12]}"
        self.dead = f"{self.name}-dead"
        admin = AdminClient(KAFKA)
        topics = [NewTopic(self.name, partitions, 1), NewTopic(self.dead, 1, 1, config=dead or {})]
        for created in admin.create_topics(topics).values():
            created.result()
        eventually(lambda: {self.name, self.dead} <= admin.list_topics(timeout=60).topics.keys())

    def source(self, config=None, **options):
        config = KAFKA | {"group.id": self.name} | (config or {})
        return KafkaSource(config, self.name, dead_letter_topic=self.dead, **options)

    def publish(self, bodies, headers=None, to=None, age=0, partition=0, key="account"):
        producer = confluent_kafka.Producer(KAFKA)
        timestamp = int((time.time() - age) * 1000)
        for body in bodies:
            producer.produce(to or self.name, body, key, partition, headers=headers or {}, timestamp=timestamp)
        assert producer.flush(60) == 0

    def recreate(self):
        admin = AdminClient(KAFKA)
        admin.delete_topics([self.name])[self.name].result()
        eventually(lambda: not admin.create_topics([NewTopic(self.name, 1, 1)])[self.name].exception())

    def read(self, topic, partitions=1):
        config = KAFKA | {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        with contextlib.closing(confluent_kafka.Consumer(config)) as reader:
            reader.assign([confluent_kafka.TopicPartition(topic, n, 0) for n in range(partitions)])
            records = []
            while partitions:
                record = reader.poll(60)
                partitions -= record.error() is not None
                records += [] if record.error() else [record]
            return records

    def letters(self):
        return [(r.value(), {k: v.decode() for k, v in r.headers() or ()}) for r in self.read(self.dead)]


@contextlib.contextmanager
def channel():
    with pika.BlockingConnection(pika.URLParameters(AMQP)) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


class Rabbit:
    def __init__(self, arguments=None, dead=None):
        self.name = f"py-{uuid.uuid4().hex[:12]}"
        self.dead = f"{self.name}-dead"
        with channel() as admin:
            admin.queue_declare(self.name, durable=True, arguments={"x-queue-type": "quorum"} | (arguments or {}))
            admin.queue_declare(self.dead, durable=True, arguments=dead)

    def source(self, **options):
        return RabbitSource(WORKER, self.name, dead_letter_queue=self.dead, **options)

    def publish(self, bodies, headers=None, to=None, age=0, **properties):
        properties = pika.BasicProperties(headers=headers, timestamp=int(time.time() - age), **properties)
        with channel() as admin:
            for body in bodies:
                admin.basic_publish("", to or self.name, body, properties)

    def read(self, queue):
        with channel() as admin:
            return list(iter(lambda: admin.basic_get(queue), (None, None, None)))

    def letters(self):
        return [(body, properties.headers) for _, properties, body in self.read(self.dead)]


@pytest.fixture(params=[Kafka, Rabbit])
def broker(request):
    return request.param()


@pytest.fixture(params=["sql", "cluster"])
def store(request):
    return request.param


class Worker:
    """The body of a message is its key. `errors` has the exceptions to raise, by body."""

    def __init__(self, name, store="sql", **options):
        self.errors, self.handled, self.decisions = {}, [], []
        options = {
            "key": lambda message: message.body,
            "handler": self.handle,
            "backoff": (0.01, 0.1),
            "observer": lambda _, decision: self.decisions.append(decision),
        } | options
        if store == "cluster":
            choice = {} if "idempotency_window" in options else {"rerunnable": True}
            self.consumer = kvonce.ClusterConsumer(client, name, **choice | options)
        else:
            inbox = kvonce.SqlInbox("postgres", name)
            with psycopg.connect() as connection:
                inbox.create_schema(connection)
            self.consumer = kvonce.SqlConsumer(inbox, psycopg.connect, **options)

    def handle(self, _, message):
        if error := self.errors.get(message.body):
            raise error
        self.handled.append(message)

    def bodies(self):
        return [message.body for message in self.handled]

    @contextlib.contextmanager
    def running(self, source, **options):
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            run = pool.submit(self.consumer.run, source, stop, **options)
            try:
                yield lambda condition: eventually(lambda: (run.done() and run.result()) or condition())
            finally:
                stop.set()
            run.result()

    def run_until(self, source, body):
        with self.running(source) as wait:
            wait(lambda: body in self.bodies())

    def replay(self, source, **options):
        with contextlib.closing(self.consumer):
            return str(self.consumer.replay(source, **options))


@pytest.fixture(autouse=True, scope="module")
def _cluster_client():
    global client
    with kvonce.Client(CLUSTER, timeout=60) as client:
        yield


def test_a_dead_letter_is_labeled_and_replayed_under_its_original_key(broker, store):
    worker = Worker(broker.name, store, key=lambda m: m.body and f"{m.topic}/{m.offset}/{m.body.decode()}")
    worker.errors[b"bad"] = kvonce.GiveUp("line\nbreak")
    broker.publish([b"first", b"bad", b"", b"last"], {"trace": "t", "kvonce-code": "OLD"})
    worker.run_until(broker.source(), b"last")
    [(body, headers), (_, keyless)] = broker.letters()
    assert (body, headers["trace"], headers["kvonce-consumer"]) == (b"bad", "t", broker.name)
    assert (headers["kvonce-code"], keyless["kvonce-code"]) == ("DEAD", "INVALID_ARGUMENT")
    assert "GiveUp: line break" in headers["kvonce-reason"]

    worker.errors.clear()
    assert worker.replay(broker.source()) == "applied 0, duplicates 0, skipped 2 (invalid 1, rejected 1)"
    assert worker.replay(broker.source(), readmit=True) == "applied 1, duplicates 0, skipped 1 (invalid 1)"
    assert worker.replay(broker.source()) == "applied 0, duplicates 0, skipped 1 (invalid 1)"
    assert worker.handled[-1].headers == {"trace": "t"}
    assert len({each.key for each in worker.decisions if each.key.endswith("bad")}) == 1


def test_a_replay_skips_foreign_unlabeled_and_old_letters(broker, store):
    worker = Worker(broker.name, store)
    worker.consumer.attempt(kvonce.BrokerMessage(b"known"))
    own = {"kvonce-consumer": broker.name, "kvonce-reason": "failed"}
    broker.publish([b"foreign"], own | {"kvonce-consumer": "other"}, broker.dead)
    broker.publish([b"elsewhere"], own | {"kvonce-topic": "other", "kvonce-queue": "other"}, broker.dead)
    broker.publish([b"unlabeled"], None, broker.dead)
    broker.publish([b"old", b"known"], own, broker.dead, age=MONTH)
    broker.publish([b"expired"], own | {"kvonce-code": "CONFLICT"}, broker.dead)
    report = worker.replay(broker.source())
    assert report == "applied 0, duplicates 1, skipped 5 (other_consumer 2, too_old 2, unlabeled 1)"
    assert worker.replay(broker.source(), unlabeled=True).startswith("applied 1,")
    assert worker.bodies() == [b"known", b"unlabeled"]


def test_a_replay_skips_a_key_that_a_url_cannot_contain():
    broker = Rabbit()
    worker = Worker(broker.name, "cluster")
    worker.consumer.attempt(kvonce.BrokerMessage(b"known"))
    broker.publish([b".", b"..", b"last"], {"kvonce-consumer": broker.name, "kvonce-reason": "failed"}, broker.dead)
    assert worker.replay(broker.source(), readmit=True) == "applied 1, duplicates 0, skipped 2 (invalid 2)"


def test_a_replay_does_not_guess_a_key_that_depends_on_the_origin(broker):
    worker = Worker(broker.name, key=lambda m: f"{m.topic}/{m.offset}")
    broker.publish([b"a"], None, broker.dead)
    assert worker.replay(broker.source(), unlabeled=True) == "applied 0, duplicates 0, skipped 1 (invalid 1)"


def test_an_uncertain_message_is_dead_lettered_and_not_replayed(broker):
    worker = Worker(broker.name, "cluster", idempotency_window=0)
    worker.errors[b"unknown"] = kvonce.RetryLater("timed out")
    broker.publish([b"unknown", b"last"])
    worker.run_until(broker.source(), b"last")
    worker.errors.clear()
    assert worker.replay(broker.source(), readmit=True) == "applied 0, duplicates 0, skipped 1 (uncertain 1)"


def test_readmitting_does_not_undo_an_operators_verdict():
    name = f"py-{uuid.uuid4().hex[:12]}"
    worker, message = Worker(name, "cluster", idempotency_window=0), kvonce.BrokerMessage(b"a")

    def operate(call, **fields):
        return httpx.post(f"{CLUSTER}/v1/inbox/{call}/{name}/a", json=fields, trust_env=False).is_success

    worker.errors[b"a"] = kvonce.NotSent()
    worker.consumer.attempt(message)
    worker.errors.clear()
    assert operate("stop")
    eventually(lambda: operate("resolve", verdict="dead"))
    worker.consumer.readmit(message)
    assert worker.consumer.attempt(message).code == "DEAD"


def test_a_stop_acknowledges_only_what_is_finished(broker):
    worker = Worker(broker.name, max_attempts=1)
    worker.errors[b"b"] = kvonce.RetryLater()
    broker.publish([b"a", b"b", b"c"])
    source = broker.source({"enable.auto.commit": True}) if isinstance(broker, Kafka) else broker.source()
    with worker.running(source) as wait:
        wait(lambda: len(worker.decisions) > 25)  # more than RabbitMQ's delivery limit
    successor = Worker(broker.name)
    successor.run_until(source, b"c")
    assert (worker.bodies(), [each.key for each in successor.decisions]) == ([b"a"], ["b", "c"])


def test_a_missing_source_or_target_is_a_configuration_error(broker):
    for attribute in ("name", "dead"):
        setattr(broker, attribute, (existing := getattr(broker, attribute)) + "-missing")
        with pytest.raises(kvonce.InvalidArgumentError, match="does not exist"):
            Worker(existing).consumer.run(broker.source(), threading.Event())
        setattr(broker, attribute, existing)


def test_a_deleted_topic_stops_the_consumer():
    broker, admin = Kafka(), AdminClient(KAFKA)
    broker.publish([b"a"])
    worker = Worker(broker.name, observer=lambda *_: admin.delete_topics([broker.name])[broker.name].result())
    source = broker.source({"topic.metadata.propagation.max.ms": 100, "topic.metadata.refresh.interval.ms": 500})
    with pytest.raises(kvonce.InvalidArgumentError, match="deleted"), worker.running(source) as wait:
        wait(lambda: False)


def test_a_topic_that_is_created_again_is_read_from_the_start():
    broker = Kafka()
    worker, new = Worker(broker.name), [b"new-%d" % n for n in range(5)]
    broker.publish([b"a", b"b"])
    with contextlib.suppress(kvonce.InvalidArgumentError), worker.running(broker.source()) as wait:
        wait(lambda: len(worker.handled) == 2)
        broker.recreate()
        broker.publish(new)
        wait(lambda: new[-1] in worker.bodies())
    with worker.running(broker.source()) as wait:
        wait(lambda: set(new) <= set(worker.bodies()))


def recreate_during(method, broker, bodies, monkeypatch, when):
    """Stall one call of the consumer, which fetches nothing meanwhile and so never misses the topic."""
    base, recreated = confluent_kafka.Consumer, threading.Event()

    def stall(consumer, *args, **options):
        if not recreated.is_set() and when():
            consumer.pause(consumer.assignment())
            broker.recreate()
            broker.publish(bodies)
            if method == "poll":
                time.sleep(1.5)  # The stall outlasts the time for which a check is valid.
                consumer.resume(consumer.assignment())
            recreated.set()
        return getattr(base, method)(consumer, *args, **options)

    monkeypatch.setattr(confluent_kafka, "Consumer", type("Stalled", (base,), {method: stall}))


@pytest.mark.parametrize("method", ["poll", "commit"])
def test_a_topic_that_is_created_again_during_a_stall_is_read_in_order(method, monkeypatch):
    broker, new = Kafka(), [b"new-%d" % n for n in range(5)]
    worker = Worker(broker.name)
    broker.publish([b"a", b"b"])

    def is_due():
        return len(worker.handled) == 2 and (method == "commit" or committed(broker, broker.name) == 2)

    recreate_during(method, broker, new, monkeypatch, is_due)
    with pytest.raises(kvonce.InvalidArgumentError, match="deleted"), worker.running(broker.source()) as wait:
        wait(lambda: False)
    assert worker.bodies() == [b"a", b"b"]
    worker.run_until(broker.source(), new[-1])
    assert worker.bodies()[2:] == new


def test_records_are_applied_but_not_committed_while_topic_ids_are_unavailable(monkeypatch, caplog):
    broker, bodies = Kafka(), [b"%d" % n for n in range(300)]
    worker = Worker(broker.name)

    def hang(*_, **__):
        time.sleep(1.5)  # longer than the interval between commits
        raise confluent_kafka.KafkaException(confluent_kafka.KafkaError(confluent_kafka.KafkaError._TIMED_OUT))

    broker.publish([b"a"])
    with worker.running(broker.source()) as wait:
        wait(lambda: committed(broker, broker.name) == 1)
        monkeypatch.setattr(AdminClient, "describe_topics", hang)
        broker.publish(bodies)
        wait(lambda: worker.bodies()[1:] == bodies)
    assert committed(broker, broker.name) == 1
    assert "cannot commit offsets" in caplog.text


def test_commits_continue_if_the_broker_that_returned_topic_ids_hangs(monkeypatch):
    broker, clients, describe = Kafka(), [], AdminClient.describe_topics
    timeout, error = Future(), confluent_kafka.KafkaError(confluent_kafka.KafkaError._TIMED_OUT)
    timeout.set_exception(confluent_kafka.KafkaException(error))

    def hang_for_first_client(admin, *args, **options):
        clients.append(admin)
        return {broker.name: timeout} if len(clients) > 1 and admin is clients[0] else describe(admin, *args, **options)

    monkeypatch.setattr(AdminClient, "describe_topics", hang_for_first_client)
    broker.publish([b"a"])
    with Worker(broker.name).running(broker.source()) as wait:
        wait(lambda: committed(broker, broker.name) == 1)


@pytest.mark.parametrize(("code", "warning"), [("_TIMED_OUT", "waiting for"), ("_UNSUPPORTED_FEATURE", "no topic IDs")])
def test_only_an_old_broker_turns_off_the_check_of_topic_ids(code, warning, monkeypatch, caplog):
    broker, lookups, describe = Kafka(), [], AdminClient.describe_topics

    def fail_once(*args, **options):
        lookups.append(None)
        if len(lookups) == 1:
            raise confluent_kafka.KafkaException(confluent_kafka.KafkaError(getattr(confluent_kafka.KafkaError, code)))
        return describe(*args, **options)

    monkeypatch.setattr(AdminClient, "describe_topics", fail_once)
    broker.publish([b"a"])
    Worker(broker.name).run_until(broker.source(), b"a")
    assert (len(lookups) > 2) == (code == "_TIMED_OUT")
    assert warning in caplog.text


def run_faststream(broker, worker, until, **options):
    async def run():
        # If aiokafka sees that a topic is missing, it looks for it again only when its metadata expires.
        async with KafkaBroker(KAFKA["bootstrap.servers"], metadata_max_age_ms=5000) as app:
            subscribe(app, worker.consumer, broker.name, group_id=broker.name, dead_letter_topic=broker.dead, **options)
            await app.start()
            await asyncio.to_thread(eventually, until)

    with contextlib.closing(worker.consumer):
        asyncio.run(run())


def test_faststream_copies_tombstones_with_one_producer(monkeypatch):
    broker, senders, send = Kafka(), set(), aiokafka.AIOKafkaProducer.send
    monkeypatch.setattr(aiokafka.AIOKafkaProducer, "send", lambda p, *a, **k: senders.add(p) or send(p, *a, **k))
    worker = Worker(broker.name)
    broker.publish([None], key=None)
    broker.publish([None, b"", b"last"])
    run_faststream(broker, worker, worker.bodies)
    assert ([body for body, _ in broker.letters()], len(senders)) == ([None, None, b""], 1)
    assert senders.pop()._closed


def test_faststream_drops_labels_as_the_source_does():
    broker = Kafka(dead={"max.message.bytes": "5200"})
    worker = Worker(broker.name)
    broker.publish([os.urandom(5000), b"x" * 50_000, b"last"])
    run_faststream(broker, worker, worker.bodies)
    assert [len(headers) for _, headers in broker.letters()] == [1, 7]


def test_faststream_rejects_a_compacted_dead_letter_topic():
    broker = Kafka(dead={"cleanup.policy": "compact"})
    with pytest.raises(kvonce.InvalidArgumentError, match="compacted"):
        run_faststream(broker, Worker(broker.name), lambda: True)


def test_faststream_reads_a_recreated_topic_from_the_start():
    broker, new = Kafka(), [b"new-%d" % n for n in range(5)]

    def handle(_, message):
        if message.body == b"old":
            broker.recreate()
            broker.publish(new)
        worker.handled.append(message)

    worker = Worker(broker.name, handler=handle)
    broker.publish([b"old", b"prefetched"])
    run_faststream(broker, worker, lambda: new[-1] in worker.bodies())
    assert worker.bodies()[-5:] == new


def test_faststream_applies_no_record_of_a_recreated_topic_early():
    broker, new = Kafka(), [b"new-%d" % n for n in range(5)]
    worker = Worker(broker.name)
    broker.publish([b"a", b"b"])

    def recreate_once():
        if len(worker.handled) == 2 and not recreated:
            eventually(lambda: committed(broker, broker.name) == 2)
            recreated.append(broker.recreate())
            broker.publish(new)
        return new[-1] in worker.bodies()

    recreated = []
    run_faststream(broker, worker, recreate_once)
    assert worker.bodies()[2:] == new


def committed(broker, topic):
    with contextlib.closing(confluent_kafka.Consumer(KAFKA | {"group.id": broker.name})) as reader:
        return reader.committed([confluent_kafka.TopicPartition(topic, 0)], timeout=60)[0].offset


def test_faststream_names_a_header_that_it_cannot_read(caplog):
    worker = Worker(f"py-{uuid.uuid4()}")

    async def run():
        async with KafkaBroker(KAFKA["bootstrap.servers"]) as app:
            subscribe(app, worker.consumer, "name-not-utf8", group_id=worker.consumer.name, dead_letter_topic=dead)
            await app.start()
            await asyncio.to_thread(eventually, lambda: "run a KafkaSource" in caplog.text)

    dead = Kafka().dead
    asyncio.run(run())


def test_faststream_ignores_its_dead_letters_if_a_pattern_matches_them():
    broker = Kafka()
    worker = Worker(broker.name)
    broker.publish([b""])

    async def run():
        async with KafkaBroker(KAFKA["bootstrap.servers"]) as app:
            options = {"group_id": broker.name, "dead_letter_topic": broker.dead}
            subscribe(app, worker.consumer, pattern=f"{broker.name}*", **options)
            await app.start()
            await asyncio.to_thread(eventually, lambda: committed(broker, broker.dead) > 0)

    asyncio.run(run())
    assert len(broker.letters()) == 1


def test_faststream_works_with_its_test_broker():
    worker, app = Worker(f"py-{uuid.uuid4()}"), KafkaBroker(KAFKA["bootstrap.servers"])
    subscribe(app, worker.consumer, "topic", group_id="group", dead_letter_topic="dead")

    async def run():
        async with TestKafkaBroker(app):
            await app.publish(b"a", "topic")

    with contextlib.closing(worker.consumer):
        asyncio.run(run())
    assert worker.bodies() == [b"a"]


def test_sources_that_would_lose_messages_are_rejected():
    for broker, cause in (
        (Kafka(dead={"cleanup.policy": "compact"}), "compacted"),
        (
            Rabbit({"x-queue-type": "stream"}),
            "stream",
        ),
    ):
        with pytest.raises(kvonce.InvalidArgumentError, match=cause):
            Worker(broker.name).consumer.run(broker.source(), threading.Event())


def test_a_failing_partition_does_not_delay_another(monkeypatch):
    monkeypatch.setattr("kvonce._brokers.kafka_member._MAX_BUFFERED", 80)  # so that both partitions pause
    broker, bodies = Kafka(2), [[b"%d-%d" % (partition, n) for n in range(100)] for partition in range(2)]
    worker = Worker(broker.name)
    worker.errors[b"0-0"] = kvonce.RetryLater()
    for partition in range(2):
        broker.publish(bodies[partition], partition=partition)
    with worker.running(broker.source()) as wait:
        wait(lambda: len(worker.handled) == 100)
        worker.errors.clear()
        wait(lambda: len(worker.handled) == 200)
    assert worker.bodies() == bodies[1] + bodies[0]


def test_aborted_records_are_skipped():
    broker = Kafka()
    producer = confluent_kafka.Producer(KAFKA | {"transactional.id": broker.name})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(broker.name, b"aborted")
    producer.flush(60)
    producer.abort_transaction(60)
    broker.publish([b"last"])
    worker = Worker(broker.name)
    worker.run_until(broker.source(), b"last")
    assert worker.bodies() == [b"last"]


def test_a_commit_passes_a_marker_but_no_unfinished_record():
    broker = Kafka()
    producer = confluent_kafka.Producer(KAFKA | {"transactional.id": broker.name})
    producer.init_transactions(60)
    producer.begin_transaction()
    for body in (b"a", b"b"):
        producer.produce(broker.name, body)
    producer.commit_transaction(60)
    worker = Worker(broker.name)
    worker.errors[b"b"] = kvonce.RetryLater()
    with worker.running(broker.source()) as wait:
        wait(lambda: committed(broker, broker.name) > 0)
        assert committed(broker, broker.name) == 1
        worker.errors.clear()
        wait(lambda: committed(broker, broker.name) == 3)


@pytest.mark.parametrize("loop", ["source", "faststream"])
def test_tombstones_are_skipped_but_empty_values_are_not(loop):
    broker = Kafka()
    worker = Worker(broker.name)
    broker.publish([None, b"", b"a", None])
    if loop == "faststream":
        run_faststream(broker, worker, lambda: committed(broker, broker.name) == 4, skip_tombstones=True)
    else:
        with worker.running(broker.source(skip_tombstones=True)) as wait:
            wait(lambda: committed(broker, broker.name) == 4)
    assert (worker.bodies(), {body for body, _ in broker.letters()}) == ([b"a"], {b""})


def test_a_replay_skips_tombstones():
    broker = Kafka()
    broker.publish([None, b""], to=broker.dead)
    assert Worker(broker.name).consumer.replay(broker.source(skip_tombstones=True)).skipped == {"unlabeled": 1}


@pytest.mark.parametrize(
    "own", [{}, {"partition.assignment.strategy": "cooperative-sticky"}, {"group.protocol": "consumer"}]
)
def test_a_worker_starts_its_partitions_after_the_coordinator_has_moved(own, monkeypatch):
    monkeypatch.setitem(KAFKA, "bootstrap.servers", os.environ["KVONCE_TEST_MOVING_KAFKA"])
    broker = Kafka()
    broker.publish([b"a", b"b"])
    worker = Worker(broker.name)
    worker.run_until(broker.source(own), b"b")
    assert worker.bodies() == [b"a", b"b"]


def test_a_replay_starts_after_the_coordinator_has_moved(monkeypatch):
    monkeypatch.setitem(KAFKA, "bootstrap.servers", os.environ["KVONCE_TEST_MOVING_KAFKA"])
    broker = Kafka()
    broker.publish([b"a"], to=broker.dead)
    worker = Worker(broker.name)
    worker.replay(broker.source(), unlabeled=True)
    assert worker.bodies() == [b"a"]


def test_events_that_each_fit_a_topic_do_not_fail_as_a_batch():
    broker = Kafka(dead={"max.message.bytes": "100000"})
    events = [kvonce.OutboxEvent(f"key-{n}", broker.dead, bytes(40_000), None, {}) for n in range(8)]
    with KafkaPublisher(KAFKA | {"linger.ms": 500}) as publish, ThreadPoolExecutor(len(events)) as pool:
        list(pool.map(publish, events))
    assert len(broker.read(broker.dead)) == len(events)


@pytest.mark.parametrize("call", ["run", "replay"])
def test_a_denied_group_is_an_error_that_names_the_permission(call, monkeypatch):
    class Late(confluent_kafka.Consumer):
        """The denial, which librdkafka reports only once, arrives before the first poll."""

        denial = None

        def poll(self, _):
            assert self.denial is None, "the denial was ignored"
            self.denial = eventually(lambda: [each for each in self.consume(1, 0.1) if each.error()])[0]
            return self.denial

    monkeypatch.setitem(KAFKA, "bootstrap.servers", os.environ["KVONCE_TEST_DENYING_KAFKA"])
    monkeypatch.setattr(confluent_kafka, "Consumer", Late)
    broker = Kafka()
    group = "denied" if call == "run" else f"denied.replay.{broker.name}"
    with pytest.raises(kvonce.AuthError, match=f"Read permission on the group '{group}'"):
        getattr(Worker(broker.name).consumer, call)(broker.source({"group.id": "denied"}))


def test_a_dead_letter_near_the_size_limit_loses_labels():
    broker = Kafka(dead={"max.message.bytes": "5200"})
    bodies = [os.urandom(5000), b"x" * 50_000]  # The second one fits only if it is compressed.
    broker.publish([*bodies, b"last"])
    Worker(broker.name).run_until(broker.source(), b"last")
    assert [(body, len(headers)) for body, headers in broker.letters()] == [(bodies[0], 1), (bodies[1], 7)]


def test_a_record_with_unreadable_headers_is_dead_lettered():
    broker = Kafka()
    broker.name = "name-not-utf8"
    Worker(broker.name).run_until(broker.source(), b"last")
    assert "not UTF-8" in broker.letters()[0][1]["kvonce-reason"]


def test_a_message_is_kept_until_its_dead_letter_is_confirmed(caplog):
    broker = Rabbit(dead={"x-max-length": 1, "x-overflow": "reject-publish"})
    broker.publish([b"full"], to=broker.dead)
    broker.publish([b"", b"last"], expiration="600000", user_id="admin")
    worker = Worker(broker.name)
    with worker.running(broker.source()) as wait:
        wait(lambda: "length limit" in caplog.text)
        assert worker.handled == []
        with channel() as admin:
            admin.basic_get(broker.dead, auto_ack=True)
        wait(lambda: worker.handled)
    [(_, properties, _)] = broker.read(broker.dead)
    assert (properties.expiration, properties.headers["kvonce-user-id"]) == (None, "admin")


def test_the_source_reconnects_after_the_consumer_timeout(caplog):
    broker = Rabbit({"x-consumer-timeout": 1000})
    worker = Worker(broker.name)
    worker.errors[b"a"] = kvonce.RetryLater()
    broker.publish([b"a", b"b"])
    with worker.running(broker.source(max_redeliveries=None)) as wait:
        wait(lambda: "reconnecting to RabbitMQ" in caplog.text)
        worker.errors.clear()
        wait(lambda: len(worker.handled) == 2)
    assert worker.bodies() == [b"a", b"b"]


def test_the_source_reconnects_after_the_broker_cancels_it():
    """RabbitMQ 4.3 cancels a consumer that has timed out, as all versions do when its queue is deleted."""
    broker = Rabbit({"x-queue-type": "classic"})
    worker = Worker(broker.name)
    worker.errors[b"a"] = kvonce.RetryLater()
    broker.publish([b"a"])
    with worker.running(broker.source()) as wait:
        wait(lambda: worker.decisions)
        with channel() as admin:
            admin.queue_delete(broker.name)
            admin.queue_declare(broker.name, durable=True)
        broker.publish([b"b"])
        wait(worker.bodies)


def test_restarts_do_not_reach_the_delivery_limit():
    broker = Rabbit({"x-delivery-limit": 4})
    worker = Worker(broker.name)
    worker.errors[b"a"] = kvonce.RetryLater()
    broker.publish([b"a", b"b", b"c"])
    for _ in range(2):
        worker.decisions.clear()
        with worker.running(broker.source(max_redeliveries=1)) as wait:
            wait(lambda: len(worker.decisions) > 2)
    with worker.running(broker.source(max_redeliveries=1)) as wait:
        wait(lambda: len(broker.letters()) == 3)
    worker.errors.clear()
    assert worker.replay(broker.source()) == "applied 3, duplicates 0, skipped 0"


def test_failed_replays_do_not_reach_the_delivery_limit():
    broker = Rabbit(dead={"x-queue-type": "quorum"})
    worker = Worker(broker.name)
    broker.publish([b"a"], {"kvonce-consumer": broker.name, "kvonce-reason": "failed"}, broker.dead)
    worker.errors[b"a"] = KeyboardInterrupt()
    for _ in range(25):
        eventually(broker.letters)  # This is another delivery, and waits until the letter has returned.
        with contextlib.suppress(KeyboardInterrupt):
            worker.replay(broker.source())
    worker.errors.clear()
    eventually(lambda: worker.replay(broker.source()) and worker.handled)
    assert (worker.bodies(), worker.handled[0].headers) == ([b"a"], {})


def test_a_header_that_pika_cannot_encode_again_does_not_block_the_queue(monkeypatch):
    broker, encode = Rabbit(), pika.data.encode_value

    def encode_like_java(pieces, value):
        if value != "before 1970":
            return encode(pieces, value)
        pieces.append(b"T" + b"\xff" * 8)
        return 9

    with monkeypatch.context() as patch:
        patch.setattr(pika.data, "encode_value", encode_like_java)
        broker.publish([b"", b"last"], {"born": "before 1970", "trace": "t"})
    Worker(broker.name).run_until(broker.source(), b"last")
    assert broker.letters()[0][1]["trace"] == "t"


def test_a_rejected_token_stops_the_consumer_before_it_subscribes():
    class Denier(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            body = b'{"code": "NOT_ALLOWED", "outcome": "not_applied", "message": "denied"}'
            self.wfile.write(b"HTTP/1.1 403 No\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    source = types.SimpleNamespace(_receive=lambda _: pytest.fail("the consumer subscribed"))
    with http.server.HTTPServer(("127.0.0.1", 0), Denier) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        with kvonce.Client(f"http://127.0.0.1:{server.server_port}") as denied, pytest.raises(kvonce.AuthError):
            kvonce.ClusterConsumer(denied, "c", key=len, handler=max, rerunnable=True).run(source, threading.Event())


def test_a_letter_that_rabbitmq_moved_has_its_original_route():
    broker = Rabbit()
    arguments = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": broker.dead}
    broker.name += "-expiring"
    with channel() as admin:
        admin.queue_declare(broker.name, durable=True, arguments=arguments)
    broker.publish([b"a"])
    eventually(broker.letters)
    worker = Worker(broker.name, key=lambda m: m.topic)
    assert worker.replay(broker.source()) == "applied 0, duplicates 0, skipped 1 (unlabeled 1)"
    assert worker.replay(broker.source(), unlabeled=True) == "applied 1, duplicates 0, skipped 0"
    assert worker.decisions[0].key == broker.name


def event(topic, key="k", order_key=None):
    return kvonce.OutboxEvent(key, topic, b"", order_key, {"Content-Type": "text/plain"})


def test_the_kafka_publisher_partitions_as_go_does():
    broker, expected = Kafka(7), json.loads(os.environ["KVONCE_TEST_PARTITIONS"])
    with KafkaPublisher(KAFKA | {"acks": 0}) as publish, ThreadPoolExecutor(8) as pool:
        list(pool.map(publish, [event(broker.name, "k", key) for key in expected]))
        with pytest.raises(confluent_kafka.KafkaException):
            publish(event(broker.name + "-missing"))
    records = broker.read(broker.name, 7)
    assert {record.key().decode(): record.partition() for record in records} == expected
    assert (records[0].value(), dict(records[0].headers())["Idempotency-Key"]) == (b"", b"k")


@pytest.fixture
def electing(monkeypatch):
    """Use brokers that reject each topic's first request, and return settings that send each record separately."""
    monkeypatch.setitem(KAFKA, "bootstrap.servers", os.environ["KVONCE_TEST_ELECTING_KAFKA"])
    return KAFKA | {"batch.num.messages": 1, "delivery.timeout.ms": 120_000}


@pytest.mark.parametrize("own", [{}, {"max.in.flight": 1}])
def test_events_survive_a_leader_election(electing, own):
    broker = Kafka()
    with KafkaPublisher(electing | own) as publish, ThreadPoolExecutor(3) as pool:
        attempts = {key: pool.submit(publish, event(broker.name, key)) for key in "abc"}
        for key, attempt in attempts.items():
            if attempt.exception():
                publish(event(broker.name, key))
    assert sorted(record.key() for record in broker.read(broker.name)) == [b"a", b"b", b"c"]


def test_confirmed_events_survive_a_leader_election_while_another_event_fails(electing):
    """The failure starts a new epoch. Meanwhile, librdkafka sends the request that follows a rejected one."""
    small, admin = Kafka(dead={"max.message.bytes": "1000"}).dead, AdminClient(KAFKA)

    def leader(topic):
        return admin.list_topics(topic, timeout=60).topics[topic].partitions[0].leader

    broker = next(each for each in iter(Kafka, None) if leader(each.name) != leader(small))
    with KafkaPublisher(electing) as publish, ThreadPoolExecutor(2) as pool:
        publish(event(small))
        attempts = {key: pool.submit(publish, event(broker.name, key)) for key in "ab"}
        time.sleep(0.2)  # into the election
        with pytest.raises(confluent_kafka.KafkaException, match="MSG_SIZE_TOO_LARGE"):
            publish(kvonce.OutboxEvent("large", small, bytes(2000), None, {}))
        for key, attempt in attempts.items():
            if attempt.exception():
                publish(event(broker.name, key))
    assert {record.key() for record in broker.read(broker.name)} == {b"a", b"b"}


@pytest.mark.parametrize("library", ["confluent-kafka", "faststream"])
def test_dead_letters_survive_a_leader_election(electing, library):
    broker = Kafka(2)
    worker = Worker(broker.name)
    for partition, body in enumerate([b"a", b"b"]):
        worker.errors[body] = kvonce.GiveUp("bad")
        broker.publish([body, b"after " + body], partition=partition)
    if library == "faststream":
        run_faststream(broker, worker, lambda: len(worker.handled) == 2)
    else:
        with worker.running(broker.source(electing), concurrency=2) as wait:
            wait(lambda: len(worker.handled) == 2)
    assert {body for body, _ in broker.letters()} == {b"a", b"b"}


def test_the_rabbitmq_publisher_needs_a_queue():
    broker = Rabbit()
    with RabbitPublisher(WORKER, "", allow_unroutable=lambda e: e.topic == "optional") as publish:
        with pytest.raises(ConnectionError, match="NO_ROUTE"):
            publish(event("missing"))
        publish(event("optional"))
        publish(event(broker.name, order_key="o"))
    [(_, sent, _)] = broker.read(broker.name)
    assert (sent.message_id, sent.content_type, sent.delivery_mode) == ("k", "text/plain", 2)
    assert sent.headers["Order-Key"] == "o"


@pytest.mark.parametrize("kind", ["kafka", "rabbitmq", "flush"])
def test_a_relay_keeps_its_events_while_the_broker_is_down(kind, caplog):
    outbox, stop = kvonce.SqlOutbox("postgres", f"py-{uuid.uuid4().hex}"), threading.Event()
    with socket.socket() as unused, psycopg.connect() as connection, ThreadPoolExecutor(1) as pool:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        outbox.create_schema(connection)
        outbox.add(connection, key="k", topic="t")
        connection.commit()
        publisher = {
            "kafka": lambda: KafkaPublisher({"bootstrap.servers": address, "message.timeout.ms": 300}),
            "rabbitmq": lambda: RabbitPublisher(f"amqp://{address}", ""),
            "flush": lambda: contextlib.nullcontext(lambda _: 1),  # the number of unsent records
        }[kind]()
        with publisher as publish:
            relay = pool.submit(outbox.relay, psycopg.connect, publish, stop)
            try:
                eventually(lambda: "type int" in caplog.text if kind == "flush" else outbox.status(connection).failing)
            finally:
                stop.set()
            relay.result()
        assert outbox.status(connection).events == (kind != "flush")


@pytest.mark.parametrize("options", [{"rerunnable": True}, {"idempotency_window": 0}, {"idempotency_window": 3600}])
def test_retry_later_does_not_count_in_the_cluster(options):
    worker, message = Worker(f"py-{uuid.uuid4()}", "cluster", max_attempts=2, **options), kvonce.BrokerMessage(b"a")
    worker.errors[b"a"] = kvonce.RetryLater(not_sent=True)
    assert {worker.consumer.attempt(message).status for _ in range(3)} == {"waiting"}
    worker.errors[b"a"] = kvonce.NotSent()
    assert [worker.consumer.attempt(message).status for _ in range(2)] == ["failed", "dead_letter"]


CRASH = """
import os, sys, kvonce
kvonce.Client(sys.argv[1]).once(sys.argv[2], "a", lambda _: os._exit(9), body="a", rerunnable=True, lease=1, wait=60,
                                max_crashes=2)
"""


def test_a_message_that_crashes_its_worker_is_dead_lettered():
    name = f"py-{uuid.uuid4()}"
    for _ in range(2):
        assert subprocess.run([sys.executable, "-c", CRASH, CLUSTER, name], check=False).returncode == 9
    worker = Worker(name, "cluster", max_crashes=2)
    eventually(lambda: not worker.consumer.attempt(kvonce.BrokerMessage(b"a")).retry)
    assert "crashes exhausted (limit 2)" in worker.decisions[-1].headers["kvonce-reason"]
    worker.consumer.readmit(kvonce.BrokerMessage(b"a"))
    assert worker.consumer.attempt(kvonce.BrokerMessage(b"a")).status == "applied"


def test_the_crash_limit_needs_one_message_at_a_time():
    name = f"py-{uuid.uuid4()}"
    consumer = Worker(name, "cluster", max_crashes=1).consumer
    with pytest.raises(kvonce.InvalidArgumentError, match="concurrency of 1"):
        consumer.run(None, concurrency=2)
    with pytest.raises(kvonce.HandlerError, match="one message at a time"):
        client.once(name, "a", lambda _: consumer.attempt(kvonce.BrokerMessage(b"b")), rerunnable=True, max_crashes=1)
    with pytest.raises(kvonce.InvalidArgumentError, match="rerunnable"):
        kvonce.ClusterConsumer(client, name, key=len, handler=max)
