"""The registration that a process's clients share for their writes without an idempotency key.

Nothing runs in the background. A registration is never renewed or closed: once it is idle, full or
gone, the next write takes a new one, and the old one expires.
"""

import math
import os
import threading
from collections.abc import Callable, Hashable

from .._encoding import escape
from .._errors import KvonceError
from .._latch import Latch, Wait
from .._lifetime import Instant, now, since
from .cluster import Cluster
from .default_name import default_name
from .flow import Flow
from .identity import Identity, Registered, random_hex, register_request
from .sequences import Sequences

# An unresolved write is never acknowledged, so the cluster keeps all later responses too. This
# bounds both those responses and the rate of new registrations.
_WRITES_AFTER_UNRESOLVED = 64
# The cluster keeps a process's last responses until the registration expires. More than this is worth
# an acknowledgment of its own, because short processes would otherwise fill the quota for responses.
_LARGE_RESPONSE_BYTES = 4096
_RESPONSE_OVERHEAD = 128  # what the cluster counts for each response, besides its bytes
_UNREGISTERED_IDLE_LIMIT = 60.0  # otherwise each invalid token would stay in the table
_WAIT_MARGIN = 0.1  # for a registration that is slower than the latest write
_REJECTION_PAUSE = 1.0  # without it, a full registry would cost each write a second commit


class _AlreadyRegisteredError(Exception):
    """Another call has registered while this one was queued."""


class SharedRegistration:
    """One entry in the client registry. It has no `identity` until `register` has succeeded."""

    def __init__(self) -> None:
        self.identity: Identity | None = None
        self.rejection = ""  # why the cluster or a gateway would not register it
        self._secret = random_hex()
        self._mutex = threading.RLock()  # reentrant, because a signal handler may write
        self._sequences = Sequences(window=1)
        self._last_sequence = math.inf
        self._stored_bytes: dict[int, int] = {}  # of each response that no request has acknowledged
        self._first_request: Latch | None = None  # it is set once that request has ended
        self._used_at = now()
        self._idle_limit = _UNREGISTERED_IDLE_LIMIT

    @property
    def is_pending(self) -> bool:
        return not (self.identity or self.rejection)

    def is_usable(self) -> bool:
        with self._mutex:
            has_number = self._sequences.space() > 0 and self._sequences.next <= self._last_sequence
            return has_number and since(self._used_at) < self._idle_limit

    def await_other_request(self, cluster: Cluster, timeout: float) -> Flow[None]:
        """Wait briefly if another call is registering.

        Otherwise each of a busy process's writes would ask for every new registration. The wait is
        short, because that call's event loop may be blocked. A client's first write does not wait.
        """
        delay = cluster.write_delay.get(0)
        if self._first_request and delay > 0:
            yield Wait((self._first_request,), min(2 * delay + _WAIT_MARGIN, timeout / 2))

    def register(self, cluster: Cluster, timeout: float, check: Callable[[], None]) -> Flow[None]:
        """Set `identity` or `rejection`, or raise. `check` runs before each attempt.

        Concurrent calls send the same secret, so they get one registration and none depends on another.
        """

        def stamp() -> str:
            check()
            if self.identity:
                raise _AlreadyRegisteredError
            return ""

        request = register_request(f"name={escape(default_name())}", self._secret, stamp)
        ended = Latch()
        self._first_request = self._first_request or ended
        try:
            self._accept((yield from cluster.call(request, timeout)))
        except _AlreadyRegisteredError:
            return
        except KvonceError as error:
            check()
            self._handle_failure(error)
        finally:
            ended.release()

    def assign(self) -> int | None:
        """Return the next sequence number, or None if the registration is no longer usable."""
        with self._mutex:
            if not self.is_usable():
                return None
            first = self._sequences.first_outstanding()  # the write's request acknowledges the ones before it
            self._stored_bytes = {sequence: size for sequence, size in self._stored_bytes.items() if sequence >= first}
            return self._sequences.assign()

    def first_outstanding(self) -> int:
        with self._mutex:
            return self._sequences.first_outstanding()

    def settle(self, sequence: int) -> None:
        """Let a later request acknowledge a write that was not applied."""
        with self._mutex:
            self._sequences.settle(sequence)

    def settle_success(self, sequence: int, sent: Instant, response_bytes: int) -> None:
        with self._mutex:
            self._sequences.settle(sequence)
            self._used_at = max(self._used_at, sent)
            self._stored_bytes[sequence] = response_bytes + _RESPONSE_OVERHEAD
            if response_bytes > _LARGE_RESPONSE_BYTES and self._last_sequence < math.inf:
                self.retire()  # an unresolved write would keep further ones too

    def needs_acknowledgment(self) -> bool:
        """Of concurrent writes, only the last one acknowledges their responses."""
        with self._mutex:
            if self._sequences.has_outstanding():
                return False
            return sum(self._stored_bytes.values()) > _LARGE_RESPONSE_BYTES + _RESPONSE_OVERHEAD

    def note_unresolved(self) -> None:
        with self._mutex:
            self._last_sequence = min(self._last_sequence, self._sequences.next - 1 + _WRITES_AFTER_UNRESOLVED)

    def retire(self) -> None:
        with self._mutex:
            self._last_sequence = 0

    def _accept(self, registered: Registered) -> None:
        with self._mutex:
            if self.identity:
                return
            self._sequences = Sequences(registered.window)
            self._used_at, self._idle_limit = now(), registered.ttl / 2
            self.identity = registered.identity

    def _handle_failure(self, error: KvonceError) -> None:
        with self._mutex:
            if self.identity:  # the cluster rejects the secret once another call has written with it
                return
            if not _is_rejection(error):
                error.outcome = "not_applied"
                raise error
            self.rejection = error.message
            self._used_at, self._idle_limit = now(), _REJECTION_PAUSE


def _is_rejection(error: KvonceError) -> bool:
    """Report whether a write with an idempotency key may succeed although registering has failed."""
    status = error.status or 0
    is_final = status == 507 or (300 <= status < 500 and status not in (408, 429))
    return is_final and error.code != "UNAUTHENTICATED"


class _Table:
    """The current registrations of one process, by the scope of their clients."""

    def __init__(self) -> None:
        self._mutex = threading.RLock()
        self._registrations: dict[Hashable, SharedRegistration] = {}

    def current(self, scope: Hashable) -> SharedRegistration:
        with self._mutex:
            registration = self._registrations.get(scope)
            if registration and registration.is_usable():
                return registration
            self._registrations = {key: kept for key, kept in self._registrations.items() if kept.is_usable()}
            registration = self._registrations[scope] = SharedRegistration()
            return registration


# A forked child gets a table of its own, because the parent's may have been locked during the fork.
_tables: dict[int, _Table] = {}


def current_registration(scope: Hashable) -> SharedRegistration:
    pid = os.getpid()
    table = _tables.get(pid) or _tables.setdefault(pid, _Table())
    return table.current(scope)
