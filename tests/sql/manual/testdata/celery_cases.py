"""Sends tasks to a running worker of the manual's Celery sample, which has one process."""

import json
import runpy
import time
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from unittest.mock import Mock

import celery
import kombu
import kvonce
import pytest
from billiard.einfo import ExceptionInfo
from celery.app.trace import build_tracer
from celery.backends.cache import CacheBackend
from celery.contrib.testing.mocks import TaskMessage
from celery_debits import connect, consumer
from celery_settings import QUEUE
from kvonce.celery import DeadTaskError, consumer_task
from tasks import app, debit

DEAD, REJECTED = f"{QUEUE}-dead", f"{QUEUE}-rejected"
SETTINGS = {"argument": "payment", "dead_letter_queue": DEAD, "shared": False}


@pytest.fixture(autouse=True)
def empty_queues():
    take(DEAD)
    take(REJECTED)


@pytest.fixture
def replay(capsys):
    def run():
        runpy.run_path("replay.py")
        return capsys.readouterr().out.strip()

    return run


def take(name):
    with app.connection_for_write() as connection, connection.SimpleQueue(name, no_ack=True) as queue:
        return list(iter(lambda: queue.queue.get(no_ack=True), None))


def put(payload, headers):
    with app.connection_for_write() as connection, connection.SimpleQueue(DEAD) as queue:
        queue.put(payload, headers=dict(headers))


def finish(result):
    result.get(timeout=120, propagate=False)
    for _ in range(2):  # The worker settles a task after it has stored the result.
        debit.delay({"id": "later"}).get(timeout=120)
    return result


def eventually(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def count(key):
    with connect() as connection:
        return connection.execute("SELECT count(*) FROM debits WHERE payment = %s", (key,)).fetchone()[0]


def old_recipe(payment):
    """Do what the sample did before there was a module."""
    body = json.dumps(payment, sort_keys=True, default=str).encode()
    decision = consumer.attempt(kvonce.BrokerMessage(body, properties=dict(payment)))
    if decision.needs_dead_letter:
        put({"payment": payment}, decision.headers)


@pytest.mark.parametrize("fault", ["gives up", "retries", "replaces", "ignores", "stores and ignores", "rejects"])
def test_a_dead_task_fails_with_one_dead_letter(fault):
    payment = {"id": fault, "fault": fault}
    result = finish((debit.s(payment) | debit.si({"id": "dependent"})).delay()).parent
    assert (result.state, [letter.payload for letter in take(DEAD)]) == ("FAILURE", [{"payment": payment}])
    assert isinstance(result.result, DeadTaskError)
    assert (take(REJECTED), count(fault), count("dependent")) == ([], 0, 0)
    assert count(f"after {fault}") == 0


def test_a_success_that_the_handler_stores_follows_its_commit():
    result = finish(debit.delay({"id": "stores", "fault": "stores"}))
    assert (result.state, result.result, count("stores")) == ("SUCCESS", "stored", 1)


def test_a_task_returns_after_its_handler_exits():
    debit.apply_async([{"id": "exits", "fault": "exits"}], ignore_result=True)
    eventually(lambda: count("exits") or take(REJECTED))
    assert count("exits") == 1


def test_old_fingerprints_and_calls_stay_valid():
    payment = {"id": "old", "amount": Decimal("1.50"), "name": "Zoë", "raw": b"\xff", "at": datetime.now(UTC)}
    old_recipe(payment)
    result = finish(app.send_task("tasks.debit", kwargs={"payment": payment}))
    assert (result.state, result.result, count("old"), take(DEAD)) == ("SUCCESS", None, 1, [])


def test_an_old_letter_replays_only_while_its_record_exists(replay):
    for payment in {"id": "kept", "fault": "gives up"}, {"id": "expired"}, {"id": "expired", "sent": 2}:
        old_recipe(payment)
    with connect() as connection:
        connection.execute("DELETE FROM kvonce_inbox_messages WHERE message_key = 'expired'")
    Path("kept.fixed").touch()
    assert replay() == "applied 1, duplicates 0, skipped 1 (too_old 1)"
    assert replay() == "applied 0, duplicates 0, skipped 1 (too_old 1)"
    assert (count("kept"), count("expired"), len(take(DEAD))) == (1, 1, 1)
    assert replay() == "applied 0, duplicates 0, skipped 0"


def test_a_letter_without_a_record_needs_a_time(replay, monkeypatch):
    old_recipe({"fault": "old"})
    finish(debit.delay({"id": None}))
    monkeypatch.setattr(consumer, "_key", lambda message: message.body)
    assert replay() == "applied 1, duplicates 0, skipped 1 (too_old 1)"


def test_a_replay_keeps_a_letter_whose_key_must_wait(replay, monkeypatch):
    old_recipe({"id": "waits", "fault": "gives up"})
    monkeypatch.setattr(consumer, "_key", Mock(side_effect=kvonce.RetryLater()))
    assert (replay(), len(take(DEAD))) == ("applied 0, duplicates 0, skipped 1 (invalid 1)", 1)


def test_a_replay_keeps_the_letters_of_others(replay):
    payloads = [{"payment": {"id": "theirs"}}, [[], {}], "text"]
    for payload in payloads:
        put(payload, {"kvonce-consumer": "other"} if "payment" in payload else {})
    assert replay() == "applied 0, duplicates 0, skipped 3 (other_consumer 3)"
    assert [letter.payload for letter in take(DEAD)] == payloads


def deliver(task, payment, retries=0):
    """Run the task in this process, as a worker does."""
    task.push_request(id=celery.uuid(), args=[payment], kwargs={}, called_directly=False, retries=retries)
    try:
        task.run(payment)
    finally:
        task.pop_request()


def test_a_task_stays_if_the_broker_accepts_nothing(monkeypatch):
    monkeypatch.setattr(kombu.Producer, "publish", Mock(side_effect=OSError("the broker is full")))
    sleep = Mock(side_effect=celery.exceptions.SoftTimeLimitExceeded)
    monkeypatch.setattr("kvonce.celery.sleep", sleep)
    with pytest.raises(celery.exceptions.Reject) as raised:
        deliver(debit, {"id": "unconfirmed", "fault": "gives up"})
    assert raised.value.requeue
    sleep.assert_called_once()


def test_a_short_backoff_does_not_requeue_in_a_tight_loop(monkeypatch):
    monkeypatch.setattr(kombu.Producer, "publish", Mock(side_effect=OSError("the broker is full")))
    monkeypatch.setattr("kvonce.celery.sleep", sleep := Mock())
    with pytest.raises(celery.exceptions.Reject):
        deliver(debit, {"id": "paced", "fault": "retries"})
    sleep.assert_called_once_with(5)


class Tracked(celery.Task):
    track_started = True


# The settings of the app and of the task.
TRACKING = {
    "app": ({"task_track_started": True}, {}),
    "task": ({}, {"track_started": True}),
    "base": ({}, {"base": Tracked}),
    "annotation": ({"task_annotations": {"*": {"track_started": True}}}, {}),
}


def new_task(settings, options):
    own_app = celery.Celery(set_as_current=False, task_routes={"*": {"queue": REJECTED}}, **settings)
    return consumer_task(own_app, consumer, name="traced", **SETTINGS | options)


def new_request(task, payment, redelivered=False, **callbacks):
    message = TaskMessage(task.name, args=[payment])
    message.delivery_info, message.properties = {"redelivered": redelivered}, {}
    return task.Request(message, app=task.app, task=task, **callbacks)


def trace(task, payment, redelivered=False):
    """Like `deliver`, but with the worker's steps around the task. Return its state."""
    task = task.app.tasks[task.name]
    request = new_request(task, payment, redelivered)
    info = build_tracer(task.name, task, app=task.app)(request.id, [payment], {}, request.request_dict).info
    return info.state if info else "SUCCESS"


def watch_states(monkeypatch, backend, failing=()):
    stored = []

    def store_result(task_id, result, state, **kwargs):
        if state in failing:
            raise OSError("the result backend is down")
        stored.append(state)

    monkeypatch.setattr(backend, "store_result", store_result)
    return stored


@pytest.mark.parametrize("where", TRACKING)
@pytest.mark.parametrize(("failing", "expected"), [([], ["STARTED", "SUCCESS"]), (["STARTED"], ["SUCCESS"])])
def test_a_task_reports_its_start_if_it_can(monkeypatch, where, failing, expected):
    task, key = new_task(*TRACKING[where]), celery.uuid()
    stored = watch_states(monkeypatch, task.app.backend, failing)
    assert (trace(task, {"id": key}), count(key), stored) == ("SUCCESS", 1, expected)


@pytest.mark.parametrize(("failing", "expected"), [([], ["RETRY"]), (["RETRY"], [])])
def test_a_task_reports_its_retry_if_it_can(monkeypatch, failing, expected):
    task = new_task({}, {})
    stored = watch_states(monkeypatch, task.app.backend, failing)
    state = trace(task, {"id": celery.uuid(), "fault": "retries"})
    assert (state, stored, len(take(REJECTED))) == ("RETRY", expected, 1)


@pytest.mark.parametrize("where", ["task", "base", "attribute"])
def test_a_task_keeps_its_own_backend(monkeypatch, where):
    backend = CacheBackend(app, backend="memory")
    options = {"task": {"backend": backend}, "base": {"base": type("Base", (celery.Task,), {"backend": backend})}}
    task = new_task({"task_track_started": True}, options.get(where, {}))
    if where == "attribute":
        task.backend = backend
    stored = watch_states(monkeypatch, backend, ["STARTED"])
    assert task.backend is backend
    assert (trace(task, {"id": celery.uuid()}), stored) == ("SUCCESS", ["SUCCESS"])


def test_a_redelivered_task_runs_although_its_result_cannot_be_read(monkeypatch):
    task = new_task({"worker_deduplicate_successful_tasks": True}, {})
    monkeypatch.setattr(task.app.backend, "get_task_meta", Mock(side_effect=OSError("the result backend is down")))
    assert (trace(task, {"id": "redelivered"}, redelivered=True), count("redelivered")) == ("SUCCESS", 1)


@pytest.mark.parametrize(
    ("state", "redelivered", "runs"), [("SUCCESS", True, 0), ("SUCCESS", False, 1), ("STARTED", True, 1)]
)
def test_only_a_redelivered_task_that_has_succeeded_is_skipped(monkeypatch, state, redelivered, runs):
    task = new_task({"worker_deduplicate_successful_tasks": True, "task_track_started": True}, {})
    monkeypatch.setattr(task.app.backend, "get_task_meta", Mock(return_value={"status": state, "result": None}))
    stored, key = watch_states(monkeypatch, task.app.backend), celery.uuid()
    trace(task, {"id": key}, redelivered)
    assert (count(key), stored) == (runs, ["STARTED", "SUCCESS"] * runs)


# All but the first of these settings have an effect only from Celery 5.7.
@pytest.mark.parametrize(
    ("setting", "error", "requeued"),
    [
        ("task_acks_on_failure_or_timeout", celery.exceptions.TimeLimitExceeded, True),
        ("task_acks_on_timeout", celery.exceptions.TimeLimitExceeded, True),
        ("task_acks_on_failure", OSError, False),
        ("task_retry_on_worker_lost", celery.exceptions.WorkerLostError, True),
        ("task_retry_on_worker_lost", SystemExit, True),
    ],
)
def test_no_setting_of_the_app_acknowledges_or_copies_an_unfinished_task(monkeypatch, setting, error, requeued):
    assert_kept(monkeypatch, {setting: True}, {}, error, requeued)


@pytest.mark.parametrize(
    ("option", "error", "requeued"),
    [
        ("acks_on_timeout", celery.exceptions.TimeLimitExceeded, True),
        ("acks_on_failure", OSError, False),
        ("retry_on_worker_lost", celery.exceptions.WorkerLostError, True),
    ],
)
def test_an_option_of_newer_versions_is_ignored_with_a_warning(monkeypatch, caplog, option, error, requeued):
    assert_kept(monkeypatch, {}, {option: True}, error, requeued)
    assert caplog.text.count(f"ignores {option}=True") == 1


def assert_kept(monkeypatch, settings, options, error, requeued):
    monkeypatch.setattr(kombu.Producer, "publish", publish := Mock())
    ack, reject = Mock(), Mock()
    task = new_task(settings, options | {"ignore_result": True})  # Celery 5.6 cannot store a SystemExit.
    request = new_request(task, {"id": "unfinished"}, on_ack=ack, on_reject=reject)
    try:
        raise error(1)
    except error:
        request.on_failure(ExceptionInfo())
    assert (ack.call_count, publish.call_count) == (0, 0)
    assert [call.args[-1] for call in reject.call_args_list] == [requeued]


def test_annotations_change_only_the_other_options():
    annotations = {"*": {"max_retries": 1, "acks_late": False, "rate_limit": "5/s"}}
    task = new_task({"task_annotations": annotations}, {})
    with pytest.raises(celery.exceptions.Retry):
        deliver(task, {"id": "annotated", "fault": "retries"}, retries=1)
    assert (task.acks_late, task.rate_limit) == (True, "5/s")


def test_an_option_may_repeat_a_fixed_value(caplog):
    task = new_task({}, {"acks_late": True, "acks_on_timeout": False, "acks_on_failure": None})
    assert trace(task, {"id": celery.uuid()}) == "SUCCESS"
    assert "ignores" not in caplog.text


def customize(cls, *_):
    cls.max_retries, cls.rate_limit = 1, "5/s"


@pytest.mark.parametrize("hook", ["annotate", "on_bound"])
@pytest.mark.parametrize("where", ["task", "base"])
def test_a_hook_changes_only_the_other_options(caplog, where, hook):
    hooks = {hook: classmethod(customize)}
    task = new_task({}, hooks if where == "task" else {"base": type("Base", (celery.Task,), hooks)})
    assert (task.max_retries, task.rate_limit) == (None, "5/s")
    assert caplog.text.count("ignores max_retries=1") == 1


def test_a_base_class_can_read_its_backend_before_it_is_bound():
    class Base(celery.Task):
        def __init__(self):
            self.store = self.backend

    task = new_task({}, {"base": Base})
    assert task.store is task.app.backend
    assert trace(task, {"id": celery.uuid()}) == "SUCCESS"


def test_the_class_of_a_task_can_be_a_base_class():
    task = new_task({}, {})
    derived = task.app.task(customize, name="derived", base=task.__class__, shared=False)
    derived.annotate()
    assert derived.backend is task.app.backend


class Logged(celery.Task):
    def retry(self, *args, **kwargs):
        super().retry(*args, **kwargs)  # Celery raises Retry, so the override needs no return.


class Wrapping(celery.Task):
    def retry(self, *args, **kwargs):
        try:
            return super().retry(*args, **kwargs)
        except Exception as error:
            raise RuntimeError("cannot retry") from error


@pytest.mark.parametrize("base", [Logged, Wrapping])
def test_an_override_of_retry_does_not_double_the_task(monkeypatch, base):
    monkeypatch.setattr("kvonce.celery.sleep", Mock())
    state = trace(new_task({}, {"base": base}), {"id": celery.uuid(), "fault": "retries"})
    assert (state, len(take(REJECTED))) == ("RETRY", 1)


class Forwarding(celery.Task):
    def __call__(self, payment):
        self.run(payment)
        return self.replace(self.s({"id": "forwarded"}))


def test_a_base_class_can_replace_the_task_after_the_commit():
    state = trace(new_task({}, {"base": Forwarding}), {"id": "forwards"})
    assert (state, count("forwards"), len(take(REJECTED))) == ("IGNORED", 1, 1)


def test_a_handler_reports_its_progress_at_once(monkeypatch):
    task = new_task({}, {})
    stored = watch_states(monkeypatch, task.app.backend)

    def handler(*_):
        task.update_state(state="PROGRESS")
        stored.append("handled")

    monkeypatch.setattr(consumer, "_handler", handler)
    assert (trace(task, {"id": celery.uuid()}), stored) == ("SUCCESS", ["PROGRESS", "handled", "SUCCESS"])


def test_the_backoff_includes_the_retries_of_other_processes(monkeypatch):
    monkeypatch.setattr(kombu.Producer, "publish", Mock())
    monkeypatch.setattr(consumer, "_backoff", (1, 60))
    with pytest.raises(celery.exceptions.Retry) as raised:
        deliver(debit, {"id": "elsewhere", "fault": "retries"}, retries=4)
    assert 8 <= raised.value.when <= 16


def test_a_dead_letter_has_the_serializer_of_its_task():
    task = new_task({"accept_content": ["pickle"]}, {"serializer": "pickle"})
    with pytest.raises(DeadTaskError):
        deliver(task, {"id": "pickled", "fault": "gives up", "tags": {1}})
    old_recipe({"id": "json", "fault": "gives up"})
    assert kvonce.celery.replay(task).skipped == {"rejected": 2}
    Path("pickled.fixed").touch()
    assert kvonce.celery.replay(task, readmit=True).applied == 1


def test_an_app_without_confirms_still_confirms_its_retries(monkeypatch):
    publish, confirms = kombu.Producer.publish, []

    def watch(producer, *args, **kwargs):
        confirms.append(producer.connection.transport_options.get("confirm_publish"))
        return publish(producer, *args, **kwargs)

    monkeypatch.setattr(kombu.Producer, "publish", watch)
    task = new_task({}, {})
    with pytest.raises(celery.exceptions.Retry):
        deliver(task, {"id": "plain", "fault": "retries"})
    assert (confirms, len(take(REJECTED))) == ([True], 1)


def test_the_dead_letter_queue_can_be_a_quorum_queue():
    name, arguments = f"{DEAD}-quorum", {"x-queue-type": "quorum"}
    with app.connection_for_write() as connection:
        kombu.Queue(name, queue_arguments=arguments).declare(channel=connection.default_channel)
    task = new_task({}, {"dead_letter_queue": name, "dead_letter_queue_arguments": arguments})
    with pytest.raises(DeadTaskError):
        deliver(task, {"id": "quorum", "fault": "gives up"})
    eventually(lambda: kvonce.celery.replay(task).skipped == {"rejected": 1})  # A quorum queue's count can lag.


def test_a_direct_call_fails_with_the_cause(monkeypatch):
    monkeypatch.setattr(consumer, "_handler", Mock(side_effect=ValueError("a bug")))
    with pytest.raises(ValueError, match="a bug"):
        debit({"id": "direct"})


def test_mistakes_are_rejected():
    with pytest.raises(TypeError):
        debit.delay("account", 100)
    with pytest.raises(kvonce.InvalidArgumentError, match="remove acks_late"):
        consumer_task(app, consumer, name="early", acks_late=False, **SETTINGS)
