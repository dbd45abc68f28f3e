"""The flow of `process_batch`."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import httpx

from .._batch import BatchItem, BatchResult
from .._encoding import Json, bytes_field, dump_json, escape, read
from .._errors import KvonceError, UnavailableError, invalid
from .._result import Receipt
from .._store.cluster import History, Request
from .._store.flow import Flow
from .._store.problem import read_problem
from .._txn import message_txn
from .message import Message, Policy
from .once import process_request, receipt_of

_MAX_MESSAGES = 1000
# A node that rejects a request unread discards at most 256 KiB of it. Beyond that it closes the
# connection, and the rejection could look like an outage.
_MAX_BYTES = 250 << 10

_Result = Receipt[None] | KvonceError


class _Call:
    """A valid item."""

    def __init__(self, policy: Policy, index: int, item: object) -> None:
        if not isinstance(item, BatchItem):
            raise invalid(f"items[{index}] must be a kvonce.BatchItem, not {type(item).__name__}")
        self.index = index
        self.message = Message(policy, item.key, item.body, item.fingerprint)
        self.txn = message_txn(item.compare, item.then, item.otherwise, item.record_failed)
        self.encoded = dump_json(bytes_field("key", self.message.key) | self.message.content_fields | self.txn)


class Batch:
    """One call of `process_batch`."""

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._results: dict[int, _Result] = {}
        self._halted_by: KvonceError | None = None  # an error that every further request would repeat

    def run(self, items: Iterable[BatchItem]) -> Flow[list[BatchResult]]:
        self._policy.cluster.check_open()
        for calls in self._split(list(items)):  # an iterator must not fail after messages were applied
            yield from self._send(calls)
        results = (self._results[index] for index in range(len(self._results)))
        return [BatchResult(r, None) if isinstance(r, Receipt) else BatchResult(None, r) for r in results]

    def _split(self, items: list[BatchItem]) -> Iterator[list[_Call]]:
        calls: list[_Call] = []
        size = 0
        for index, item in enumerate(items):
            try:
                call = _Call(self._policy, index, item)
            except KvonceError as error:
                self._results[index] = error
                continue
            if len(calls) == _MAX_MESSAGES or size + len(call.encoded) > _MAX_BYTES:
                yield calls
                calls, size = [], 0
            calls.append(call)
            size += len(call.encoded)
        yield calls

    def _send(self, calls: list[_Call], maybe_applied: bool = False) -> Flow[None]:
        """Send the calls together, and then resend those that the cluster did not run."""
        target = f"/v1/inbox/process-batch/{escape(self._policy.consumer)}"
        body = b'{"messages":[' + b",".join(call.encoded for call in calls) + b"]}"
        request = Request("process", "POST", target, partial(_parse, len(calls)), body, unsent_outcome="refused")
        history = History(request)
        history.maybe_applied = maybe_applied
        results: Sequence[_Result | None] = [None] * len(calls)
        if len(calls) > 1 and not self._halted_by:
            try:
                results = yield from self._policy.cluster.call(request, self._policy.timeout, history)
            except KvonceError as error:
                if self._halts(error, history.rejected):
                    self._results.update((call.index, error) for call in calls)
                    return
                history.maybe_applied |= error.outcome == "unknown"
        # If the response was full, the rest goes in two smaller batches. If nothing ran, all go singly.
        end = max((i + 1 for i, batched in enumerate(results) if batched), default=len(calls))
        for call, batched in zip(calls[:end], results[:end], strict=True):
            result = batched or (yield from self._send_singly(call))
            self._results[call.index] = result if isinstance(result, Receipt) else history.qualify(result)
        if end < len(calls):
            middle = (end + len(calls)) // 2
            yield from self._send(calls[end:middle], history.maybe_applied)
            yield from self._send(calls[middle:], history.maybe_applied)

    def _send_singly(self, call: _Call) -> Flow[_Result]:
        if cause := self._halted_by:
            unsent = UnavailableError(f"not sent after an earlier failure: {cause.message}", "NOT_SENT", "refused")
            unsent.__cause__ = cause
            return unsent
        request = process_request(call.message, call.txn)
        history = History(request)
        try:
            return (yield from self._policy.cluster.call(request, self._policy.timeout, history))
        except KvonceError as error:
            self._halts(error, history.rejected)
            return error

    def _halts(self, error: KvonceError, rejected: bool) -> bool:
        # The status 413 can come from a proxy, which would pass a smaller request.
        if not (rejected or error.status == 413) or error.code == "UNAUTHENTICATED":
            self._halted_by = error
        return self._halted_by is not None


def _parse(count: int, response: httpx.Response) -> list[_Result | None]:
    results = read(response.json(), "results", list)
    if len(results) != count:
        raise ValueError(f"the response has {len(results)} results for {count} messages")
    return [_read_result(fields) for fields in results]


def _read_result(fields: Json) -> _Result | None:
    """Return None for a message that the cluster did not run."""
    if isinstance(fields, dict) and "error" in fields:
        problem = read_problem(fields["error"], read(fields["error"], "status", int))
        return None if problem.code == "NOT_RUN" else problem
    try:
        return receipt_of(fields)
    except KvonceError as error:
        return error
