// Package fsm implements the replicated state machine and its log and snapshot formats. The state
// consists of the key space, client registry, inbox, access rules, settings, node records and
// cluster time. Applications normally use package client instead.
//
// # Entries in, results out
//
// Every node starts with the empty [State] from [New], and passes the same committed log entries to
// [State.Apply]. An [Entry] carries the leader's timestamps, client keepalives ([Keepalive]) and a
// list of items ([Item]). The most important items are:
//
//   - [ItemGenesis], which initializes the cluster and must precede all others.
//   - [ItemRegister], which adds a client to the registry and assigns its ID.
//   - [ItemGroup], which holds requests of one client. Each [Request] has a sequence number and an
//     encoded [Command], such as a put, a transaction or an inbox call.
//   - [ItemUnregistered], which holds a command that bypasses the registry.
//
// Apply returns one [Result] for each keepalive, request or other item. For a command,
// [Result.Response] returns the response. Reads, such as [State.Read], do not go through the log.
//
// # The path of a request
//
// To read the code, start at [State.Apply] in apply.go and follow one request:
//
//  1. Apply decodes the entry (entry.go) and advances cluster time.
//  2. The [registry.Registry] looks up the client ID and the sequence number. A retry gets the
//     stored response, and its command does not run again.
//  3. A new command is decoded (command.go) and runs tentatively (evaluate.go). Its changes to the
//     key space are recorded in an undo list (keyspace.go). For a message, the [inbox.Inbox] first
//     decides whether the transaction runs (inbox.go).
//  4. The registry stores the response (response.go) and keeps the changes, or discards them if the
//     response does not fit. A change is therefore never committed without its response.
//  5. After the last item, Apply removes a limited number of expired clients, keys and messages
//     (expiry.go).
//
// # Determinism
//
// [State.Apply] is deterministic: its results depend only on the state and the entry, never on a
// clock, flag, map order, random number or compiled-in default. Timestamps and identities are
// chosen before an entry is proposed and are carried in it. Limits are replicated settings.
// Malformed input produces the same error on every node, never a panic.
//
// New behavior is tied to a [FeatureLevel], so that nodes of different versions compute the same
// state. Nodes compare [State.Digest] to detect a replica that has diverged.
//
// # Use with Raft
//
// The package does not import Raft, opens no files or connections, and starts no goroutines. The
// adapter that implements raft.FSM of github.com/hashicorp/raft is the type machine in
// internal/replica/machine.go. It maps that interface's methods as follows:
//
//   - Apply and ApplyBatch call [State.Apply], and then publish a [State.Copy] for readers.
//   - Snapshot takes a [State.Copy], which [State.WriteLocalSnapshot] writes while later entries
//     are applied.
//   - Restore replaces the state with the result of [ReadLocalSnapshot]. It is unrelated to
//     [State.Restore], which turns a backup into a new cluster.
//
// A local snapshot only refers to the messages in the node's archive. [State.WriteSnapshot] and
// [ReadSnapshot] use a self-contained form.
package fsm
