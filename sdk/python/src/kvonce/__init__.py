"""Client for kvonce, a replicated key-value store with exactly-once writes."""

from ._async_client import AsyncClient
from ._batch import BatchItem, BatchResult
from ._client import Client
from ._consumer.base import Consumer, ConsumerOptions
from ._consumer.cluster import ClusterConsumer
from ._consumer.sql import SqlConsumer
from ._consumer_message import BrokerMessage, Decision
from ._consumer_replay import ReplayReport
from ._entry import Entry
from ._errors import (
    Action,
    AuthError,
    ConflictError,
    Declined,
    GiveUp,
    HandlerError,
    InProgressError,
    InvalidArgumentError,
    KvonceError,
    LeaseLostError,
    LockHeldError,
    LockLostError,
    NotSent,
    Outcome,
    OutcomeUnknownError,
    ResultUnavailableError,
    RetryLater,
    UnavailableError,
    UncertainError,
    idempotency_key_of,
)
from ._events import ConsistentListing, Event, EventType, WatchBatch
from ._fingerprint import RawFingerprint
from ._inbox.lease import Attempt, current_attempt
from ._inbox.message import OnceOptions
from ._lifetime import Lifetime
from ._outbox.outbox import SqlOutbox
from ._outbox_attempt import OutboxAttempt
from ._outbox_event import OutboxEvent, OutboxStatus
from ._result import Receipt, Serializer
from ._sql.inbox import SqlInbox
from ._sql.limit_reads import limit_reads
from ._sql.session import SqlConnection
from ._sql.tables import SqlDialect
from ._sql_import import ImportReport, RejectedKey
from ._store.async_session import AsyncLock, AsyncSession
from ._store.async_watch import AsyncWatch
from ._store.session import Lock, Session
from ._store.sync_watch import Watch
from ._store.watch import WatchOptions
from ._txn import Compare, Op, OpResult, TxnResult

__version__ = "0.12.0.dev0"

__all__ = [
    "Action",
    "AsyncClient",
    "AsyncLock",
    "AsyncSession",
    "AsyncWatch",
    "Attempt",
    "AuthError",
    "BatchItem",
    "BatchResult",
    "BrokerMessage",
    "Client",
    "ClusterConsumer",
    "Compare",
    "ConflictError",
    "ConsistentListing",
    "Consumer",
    "ConsumerOptions",
    "Decision",
    "Declined",
    "Entry",
    "Event",
    "EventType",
    "GiveUp",
    "HandlerError",
    "ImportReport",
    "InProgressError",
    "InvalidArgumentError",
    "KvonceError",
    "LeaseLostError",
    "Lifetime",
    "Lock",
    "LockHeldError",
    "LockLostError",
    "NotSent",
    "OnceOptions",
    "Op",
    "OpResult",
    "OutboxAttempt",
    "OutboxEvent",
    "OutboxStatus",
    "Outcome",
    "OutcomeUnknownError",
    "RawFingerprint",
    "Receipt",
    "RejectedKey",
    "ReplayReport",
    "ResultUnavailableError",
    "RetryLater",
    "Serializer",
    "Session",
    "SqlConnection",
    "SqlConsumer",
    "SqlDialect",
    "SqlInbox",
    "SqlOutbox",
    "TxnResult",
    "UnavailableError",
    "UncertainError",
    "Watch",
    "WatchBatch",
    "WatchOptions",
    "current_attempt",
    "idempotency_key_of",
    "limit_reads",
]
