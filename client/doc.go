// Package client is the Go client for kvonce, a Raft key-value store with exactly-once writes.
//
// A [Client] registers with the cluster and gives each write a sequence number. The cluster stores
// each response until the client acknowledges it, so the client can retry on any node: the write is
// applied at most once, and every retry returns the same response.
//
// # Main calls
//
//   - Connect with [Open], and finish with [Client.Close].
//   - Write with [Commands.Put], [Commands.Increment], [Commands.Append], [Commands.Delete],
//     [Commands.CompareAndSwap] and [Commands.Txn]. A Client embeds [Commands], so the call is
//     c.Put(ctx, key, value).
//   - Read with [Client.Get], [Client.List] and [Client.Range], and follow changes with
//     [Client.Watch].
//   - Coordinate processes with [Client.Lock] and [Client.Election].
//   - Apply a queued message once with [Client.Consumer] and [Consumer.Handle].
//
// These commands list the write methods, describe one, and list the client's other methods:
//
//	go doc github.com/kvonce/kvonce/client.Commands
//	go doc github.com/kvonce/kvonce/client.Commands.Increment
//	go doc github.com/kvonce/kvonce/client.Client
//
// The files example*_test.go in this package's directory have runnable examples.
//
// # Safety rules
//
//   - Give every call a deadline. The client retries until the context is done.
//   - Do not repeat a failed write unless its outcome is [NotApplied]. A second call is a new
//     request and is not deduplicated against the first.
//   - Deduplication across process restarts requires [WithJournal] and [Client.Labeled].
//   - A [Handler] does not run for a duplicate, but runs again after a crash, a failure or a lost
//     race. Declare its side effects with [WithExternal].
//   - A lease cannot stop a paused worker. Send [Grant.IdempotencyKey] or the fencing token
//     [Grant.Fence] to downstream systems, and stop when [Grant.Context] is done.
//
// # Outcomes
//
// A nil error means that the write was applied exactly once. Otherwise [OutcomeOf] reports:
//
//   - [NotApplied]: the write had no effect and never will. This includes a call that timed out
//     while waiting for a connection, for registration or for a slot in the request window.
//   - [Applied]: the write took effect, but its response is no longer available.
//   - [Unknown]: the write may have taken effect, or still may. Resolve it with [UnknownError.Wait]
//     or [UnknownError.Cancel].
//
// # Registration and expiry
//
// The first write registers the client, which then sends keepalives automatically. The client
// expires if the cluster receives nothing from it for a whole TTL. Pending writes that never ran
// are then resent under a new registration if their callers are still waiting. Pending writes that
// did run return an error with outcome Applied. A write with an unknown outcome is never resent
// under a new registration, except for [Consumer] calls, which are deduplicated by message key.
//
// # Messages
//
// A [Consumer] deduplicates messages from an at-least-once queue. Use [Consumer.Handle] to run a
// handler and acknowledge the message, [Consumer.Process] to apply a transaction without a handler,
// and [Consumer.Begin] for long-running work or external side effects.
//
// # Locks and ephemeral keys
//
// [Client.Lock] acquires a distributed lock, and [Client.Election] elects a leader. Use the write
// methods of the [Lock], so that the cluster rejects writes from a holder that lost the lock while
// it was paused. Stop working when [Lock.Context] is done. A key that is written with [Ephemeral]
// is deleted when its client closes or expires.
//
// # Journals
//
// A journal syncs each write to disk before the write is sent; writes that are sent together share
// one sync. A restarted program resumes as the same client and cancels the writes that were in
// flight, so each of them either has already run or never will. Repeating a labeled call then
// returns the original response if the write ran, and runs the write otherwise. If the command can
// differ between attempts, call [Client.Recall] before you build it.
//
//   - Never copy a journal or restore it from a backup. An outdated copy fails with
//     [ErrJournalOutdated], normally before any write is sent. The copy cannot be detected if it
//     was made before the registration or after Close, if the cluster has already dropped the
//     client's tombstone, or if it rejects the client's credentials when the journal is opened.
//   - Restart within the client's TTL, which is 24 hours by default; see [WithTTL]. After the client
//     expires, an interrupted write that did run is reported as Applied, without its response.
//   - Only one client can open a journal at a time; others get [ErrJournalLocked].
//   - A journal belongs to one cluster, and stays valid when that cluster is restored or recovered.
//     Using it with any other cluster returns [ErrWrongCluster]. So does repeating a labeled call
//     whose effect was lost in the restore.
//   - A client with a journal can hold locks, but cannot write ephemeral keys.
//   - If the journal cannot be written, the client stops: unsent calls fail with
//     [ErrJournalFailed].
//   - [Open] rejects a corrupt journal with the same error. It cannot detect a changed value or an
//     emptied file. A new journal repeats every label.
//
// # Reads
//
// Reads are linearizable by default, use no sequence number, and are retried until the context is
// done. Ranges are read in pages; each page is consistent at one revision.
//
// # Overload
//
// Once responses miss their deadlines, the client sends the newest calls first, and only as many as
// can finish in time. The others fail at their deadline with [ErrUnavailable] and [NotApplied].
// This applies to reads, key-value writes, [Consumer.Process], [Consumer.ProcessBatch] and
// [Consumer.Begin]. These calls always keep their turn, so the caller must limit their concurrency:
//
//   - Calls without a deadline, or with a timeout over twice that of the calls that are failing.
//   - All calls of a client with [WithOrdered], and messages that are ordered by an entity.
//   - Keepalives, lease extensions, completions, and the results of handlers.
//   - The calls of a lock's own acquisition and release, ephemeral puts, and administration.
//
// Each client may always have 4 writes and 4 reads in flight, so very many clients can still
// overload a cluster.
package client
