"""The cluster's `once` inside Django's transactions. test_django.py runs this file."""

import asyncio
import contextlib
import unittest
from concurrent.futures import ThreadPoolExecutor

import celery
import django
import django.test
import kvonce
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection, connections, models, transaction
from kvonce.celery import consumer_task
from support import Nodes, ok

assert Nodes().client().once("c", "k", lambda _: "Django needs no settings")

SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": dict(SQLITE), "other": dict(SQLITE), "manual": SQLITE | {"AUTOCOMMIT": False}})
django.setup()


class Payment(models.Model):
    note = models.CharField(max_length=100)

    class Meta:
        app_label = "shop"


@pytest.fixture(autouse=True)
def table():
    for alias in ("default", "other"):
        with connections[alias].schema_editor() as editor:
            editor.create_model(Payment)
    yield
    for alias in ("default", "other"):
        with connections[alias].schema_editor() as editor:
            editor.delete_model(Payment)


def pay():
    Payment.objects.create(note="paid")


def blocking(nodes, fn):
    return nodes.client().once("c", "k", lambda _: fn())


def decorated(nodes, fn):
    return nodes.client().once("c", key=lambda: "k")(fn)()


@async_to_sync
async def asynchronous(nodes, fn, **options):
    return await nodes.client(kvonce.AsyncClient).once("c", "k", lambda _: sync_to_async(fn)(), **options)


def shielded(nodes, fn):
    return asynchronous(nodes, fn, shield=True)


@pytest.fixture(params=[blocking, decorated, asynchronous, shielded], ids=["once", "decorator", "async", "shield"])
def once(request):
    return request.param


def assert_rejected(once, fn):
    nodes = Nodes()
    with pytest.raises(kvonce.HandlerError, match=r"cannot write to the database 'default'.*SqlInbox"):
        once(nodes, fn)
    assert nodes.calls() == ["begin", "abandon"]


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


@pytest.mark.parametrize(
    "write",
    [
        pay,
        transaction.atomic(pay),
        lambda: Payment.objects.update(note="changed"),
        lambda: Payment.objects.all().delete(),
        lambda: Payment.objects.bulk_create([Payment(), Payment()]),
        lambda: Payment.objects.get_or_create(note="new"),
        lambda: execute("/* tagged */ delete from shop_payment"),
        lambda: connection.cursor().executemany("INSERT INTO shop_payment (note) VALUES (%s)", [["a"], ["b"]]),
    ],
)
def test_a_write_is_rejected_before_it_is_sent(once, write):
    pay()
    with transaction.atomic():
        assert_rejected(once, write)
        transaction.set_rollback(False)  # The ORM asks for a rollback, which would hide the write.
    assert [payment.note for payment in Payment.objects.all()] == ["paid"]


@pytest.mark.parametrize("reaction", [None, kvonce.Declined("no"), kvonce.GiveUp(not_sent=True), KeyError()])
def test_catching_the_error_does_not_save_the_attempt(once, reaction):
    def tolerant():
        with contextlib.suppress(Exception):
            pay()
        if reaction:
            raise reaction

    with transaction.atomic():
        assert_rejected(once, tolerant)


def test_a_write_in_a_nested_call_fails_the_outer_attempt_too():
    def outer():
        with contextlib.suppress(kvonce.HandlerError):
            blocking(Nodes(), pay)

    with transaction.atomic():
        assert_rejected(blocking, outer)


def test_a_transaction_without_atomic_counts_too(once):
    transaction.set_autocommit(False)
    try:
        assert_rejected(once, pay)
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def test_a_database_without_autocommit_counts_before_its_first_query():
    with pytest.raises(kvonce.HandlerError, match="cannot write to the database 'manual'"):
        blocking(Nodes(), lambda: Payment.objects.using("manual").update(note="changed"))


def test_consumers_and_celery_tasks_reject_the_write():
    nodes = Nodes(consumer=[ok()])
    options = {"key": lambda _: "k", "handler": lambda *_: pay(), "rerunnable": True}
    consumer = kvonce.ClusterConsumer(nodes.client(), "c", **options)
    task = consumer_task(celery.Celery(), consumer, name="pay", argument="order", dead_letter_queue="dead")
    with transaction.atomic():
        decision = consumer.attempt(kvonce.BrokerMessage(b"order"))
    assert (decision.retry, "SqlInbox" in str(decision.error)) == (True, True)
    with transaction.atomic(), pytest.raises(kvonce.HandlerError, match="SqlInbox"):
        task("order")
    assert "complete" not in nodes.calls()


def test_the_function_may_read_and_its_caller_may_save_the_result(once):
    def charge():
        with transaction.atomic():  # sets a savepoint
            Payment.objects.select_for_update().get_or_create(note="paid")
        execute("SELECT 'x; DELETE FROM shop_payment' AS updated")
        return "charged"

    with transaction.atomic():
        pay()
        Payment.objects.create(note=once(Nodes(), charge))
    assert Payment.objects.count() == 2


def test_writes_that_commit_before_the_record_are_allowed(once):
    once(Nodes(), pay)
    once(Nodes(), transaction.atomic(pay))
    with transaction.atomic("other"):
        once(Nodes(), transaction.atomic(pay))
    with transaction.atomic():
        transaction.on_commit(lambda: once(Nodes(), pay))
    assert Payment.objects.count() == 4


def test_another_task_may_write_while_the_function_runs():
    async def requests():
        started, written = asyncio.Event(), asyncio.Event()

        async def charge(_):
            started.set()
            await written.wait()

        attempt = asyncio.create_task(Nodes().client(kvonce.AsyncClient).once("c", "k", charge))
        await started.wait()
        await Payment.objects.acreate()
        written.set()
        await attempt

    with transaction.atomic():
        async_to_sync(requests)()
    assert Payment.objects.count() == 1


def test_an_asynchronous_call_does_not_wait_for_the_thread_that_waits_for_it():
    async def charge():
        return await asyncio.wait_for(Nodes().client(kvonce.AsyncClient).once("c", "k", lambda _: "charged"), 60)

    def view():
        with ThreadPoolExecutor(1) as other_thread:
            return other_thread.submit(asyncio.run, charge()).result()

    assert asyncio.run(sync_to_async(view)()) == "charged"


def test_the_transaction_of_a_test_case_does_not_count(once):
    class Case(django.test.TestCase):
        def runTest(self):  # noqa: N802
            once(Nodes(), pay)
            assert Payment.objects.count() == 1
            with transaction.atomic():  # as with ATOMIC_REQUESTS
                assert_rejected(once, pay)

    result = unittest.TestSuite([Case()]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])
