"""Connects a consumer to the SQS batches of AWS Lambda."""

import base64
import logging
import time
import uuid
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from ._consumer.base import Consumer
from ._consumer_message import CODE_HEADER, CONSUMER_HEADER, REASON_HEADER, BrokerMessage, describe_error
from ._errors import RetryLater, invalid

__all__ = ["lambda_handler"]

_log = logging.getLogger("kvonce")

_RESERVE_MS = 1000  # for the deletions and the response
_MAX_ATTRIBUTES = 10
_MAX_DELETIONS = 10

_Record = Mapping[str, Any]


def lambda_handler(
    consumer: Consumer, sqs: Any, *, dead_letter_queue_url: str, report_batch_item_failures: bool = False
) -> Callable[[Mapping[str, Any], Any], dict[str, Any]]:
    """Return a Lambda handler that attempts each record once, as long as time remains.

    Args:
        sqs: boto3's SQS client.
        report_batch_item_failures: Set this only if the event source mapping has ReportBatchItemFailures.
            Otherwise, the handler deletes the finished messages itself, and raises RetryLater if others remain.
    """
    if not dead_letter_queue_url.startswith(("https://", "http://")):
        raise invalid("dead_letter_queue_url must be the URL of a queue, and not its name or ARN")

    def handler(event: Mapping[str, Any], context: Any) -> dict[str, Any]:
        batch = _Batch(consumer, sqs, dead_letter_queue_url)
        for record in event["Records"]:
            batch.add(record, context.get_remaining_time_in_millis())
        if batch.unfinished and not report_batch_item_failures:
            batch.delete_finished()
            raise RetryLater(f"{len(batch.unfinished)} of {len(event['Records'])} messages remain in the queue")
        return {"batchItemFailures": [{"itemIdentifier": record["messageId"]} for record in batch.unfinished]}

    return handler


class _Batch:
    def __init__(self, consumer: Consumer, sqs: Any, dead_letter_url: str) -> None:
        self.unfinished: list[_Record] = []
        self._finished: list[_Record] = []
        self._consumer = consumer
        self._sqs = sqs
        self._dead_letter_url = dead_letter_url
        self._blocked_groups: set[str | None] = set()
        self._needed_ms = 0.0  # The first record always runs, however short the function's timeout is.

    def add(self, record: _Record, remaining_ms: int) -> None:
        group = record["attributes"].get("MessageGroupId")
        if remaining_ms >= self._needed_ms and group not in self._blocked_groups and self._attempt(record):
            self._finished.append(record)
            return
        self.unfinished.append(record)
        if record["eventSourceARN"].endswith(".fifo"):
            self._blocked_groups.add(group)

    def delete_finished(self) -> None:
        """A message that SQS fails to delete comes back as a duplicate."""
        for start in range(0, len(self._finished), _MAX_DELETIONS):
            records = self._finished[start : start + _MAX_DELETIONS]
            entries = [{"Id": str(i), "ReceiptHandle": record["receiptHandle"]} for i, record in enumerate(records)]
            self._sqs.delete_message_batch(QueueUrl=self._source_url(records[0]), Entries=entries)

    def _source_url(self, record: _Record) -> str:
        account, name = record["eventSourceARN"].split(":")[-2:]
        return f"{self._dead_letter_url.rsplit('/', 2)[0]}/{account}/{name}"

    def _attempt(self, record: _Record) -> bool:
        if self._source_url(record) == self._dead_letter_url:
            raise invalid("the dead-letter queue must not be the function's source")
        started = time.monotonic()
        decision = self._consumer.attempt(_to_message(record))
        is_finished = self._copy(record, decision.headers) if decision.needs_dead_letter else not decision.retry
        self._needed_ms = max(self._needed_ms, (time.monotonic() - started) * 1000 + _RESERVE_MS)
        return is_finished

    def _copy(self, record: _Record, labels: Mapping[str, str]) -> bool:
        request = {"QueueUrl": self._dead_letter_url, "MessageBody": record["body"]}
        if self._dead_letter_url.endswith(".fifo"):  # SQS would drop a second copy with the same ID.
            group = record["attributes"].get("MessageGroupId", record["messageId"])
            request |= {"MessageGroupId": group, "MessageDeduplicationId": uuid.uuid4().hex}
        own = _own_attributes(record)
        added = [(name, {"DataType": "String", "StringValue": text}) for name, text in labels.items()]
        for attributes in (own | dict(added[: _MAX_ATTRIBUTES - len(own)]), own):  # Labels may exceed the size limit.
            try:
                self._sqs.send_message(**request, MessageAttributes=attributes)
                return True
            except Exception as error:
                _log.error("consumer %r: cannot send a dead letter: %s", self._consumer.name, describe_error(error))
                if "InvalidParameterValue" not in str(error):
                    break
        return False


def _own_attributes(record: _Record) -> dict[str, Any]:
    return {
        name: {"DataType": value["dataType"], "BinaryValue": base64.b64decode(value["binaryValue"])}
        if value["dataType"].startswith("Binary")
        else {"DataType": value["dataType"], "StringValue": value["stringValue"]}
        for name, value in (record.get("messageAttributes") or {}).items()
        if name not in (CONSUMER_HEADER, REASON_HEADER, CODE_HEADER)
    }


def _to_message(record: _Record) -> BrokerMessage:
    attributes = record.get("messageAttributes") or {}
    return BrokerMessage(
        record["body"].encode(),
        {name: value.get("stringValue") or value.get("binaryValue") or "" for name, value in attributes.items()},
        record["eventSourceARN"].rpartition(":")[2],
        id=record["messageId"],
        timestamp=datetime.fromtimestamp(int(record["attributes"].get("SentTimestamp", 0)) / 1000, UTC),
        properties=record,
    )
