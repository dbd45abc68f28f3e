"""The decisions of the Lambda handler. TestPrintedConsumers runs it against an emulator of SQS."""

import sqlite3
import time
from contextlib import closing
from types import SimpleNamespace

import kvonce
import pytest
from kvonce.sqs import lambda_handler

URL = "https://sqs.example/1/"


class Function:
    """A function whose messages are named by their group's letter and their behavior."""

    def __init__(self, database):
        self.ran, self.sent, self.deleted, self.send_errors, self.remaining = [], [], [], [], 60_000
        inbox = kvonce.SqlInbox("sqlite", "debits")
        with closing(sqlite3.connect(database)) as connection:
            inbox.create_schema(connection)
        self.consumer = kvonce.SqlConsumer(
            inbox, lambda: sqlite3.connect(database), key=lambda message: message.body, handler=self.handle
        )

    def handle(self, _, message):
        self.ran.append(message.id)
        if "slow" in message.id:
            time.sleep(0.2)
            self.remaining = 1100
        if "fails" in message.id:
            raise ValueError("no such account")

    def send_message(self, **request):
        if self.send_errors:
            raise OSError(self.send_errors.pop())
        self.sent.append(request)

    def delete_message_batch(self, **request):
        assert request["QueueUrl"] == URL + "payments"
        assert len(request["Entries"]) <= 10
        self.deleted += [entry["ReceiptHandle"] for entry in request["Entries"]]

    def invoke(self, *bodies, suffix="", report=True, attributes=None):
        fields = {"eventSourceARN": f"arn:aws:sqs:region:1:payments{suffix}", "messageAttributes": attributes or {}}
        records = [
            {"messageId": body, "receiptHandle": body, "body": body, "attributes": {"MessageGroupId": body[:1] or "-"}}
            | fields
            for body in bodies
        ]
        handler = lambda_handler(
            self.consumer, self, dead_letter_queue_url=f"{URL}dead{suffix}", report_batch_item_failures=report
        )
        response = handler({"Records": records}, SimpleNamespace(get_remaining_time_in_millis=lambda: self.remaining))
        return [each["itemIdentifier"] for each in response["batchItemFailures"]]


@pytest.fixture
def function(tmp_path):
    function = Function(tmp_path / "database")
    yield function
    function.consumer.close()


@pytest.mark.parametrize(("suffix", "unfinished"), [("", ["a-fails"]), (".fifo", ["a-fails", "a2"])])
def test_a_failure_holds_back_only_its_fifo_group(function, suffix, unfinished):
    assert function.invoke("a1", "a-fails", "b1", "a2", suffix=suffix) == unfinished
    assert ("a2" in function.ran) == (not suffix)
    assert function.deleted == []


def test_by_default_it_deletes_the_finished_messages_and_fails(function):
    finished = [f"a{i}" for i in range(12)]
    with pytest.raises(kvonce.RetryLater, match="1 of 13"):
        function.invoke("a-fails", *finished, report=False)
    assert function.deleted == finished


def test_it_starts_no_record_without_the_time_for_it_except_the_first(function):
    assert function.invoke("a1", "a-slow", "a2", "b1") == ["a2", "b1"]
    function.remaining = 500
    assert function.invoke("a2", "b1") == ["b1"]
    assert function.ran == ["a1", "a-slow", "a2"]


def test_a_message_remains_until_its_dead_letter_is_sent(function):
    function.send_errors = ["AccessDenied"]
    assert function.invoke("") == [""]
    attributes = {f"n{i}": {"dataType": "Binary", "binaryValue": "/w=="} for i in range(9)}
    assert function.invoke("", attributes=attributes) == []
    function.send_errors = ["InvalidParameterValue: the message is too large"]
    assert function.invoke("", attributes=attributes) == []
    labeled, unlabeled = (request["MessageAttributes"] for request in function.sent)
    assert unlabeled == {name: {"DataType": "Binary", "BinaryValue": b"\xff"} for name in attributes}
    assert labeled == unlabeled | {"kvonce-consumer": {"DataType": "String", "StringValue": "debits"}}
