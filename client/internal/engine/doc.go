// Package engine implements the client's side of the protocol: the registration, sequence numbers,
// retries, connections and the journal. Package client builds its features on a [Driver], which is
// safe for concurrent use. No caller sees the protocol state or its mutex.
//
// # Life cycle
//
// [Open] starts a driver from a [Config]. [Driver.OpenLockOwner] starts a second one for locks.
// [Driver.Deregister] ends the registration, and [Driver.Stop] the goroutines. Background work ends
// with them if it uses [Driver.Context] and [Driver.Sleep].
//
// # Requests on the session
//
// The methods differ in what makes a retry safe:
//
//   - [Driver.Read] has no effect.
//   - [Driver.NewWrite] returns a [Write], which has a sequence number. If its caller stops waiting, it
//     gets a [PendingError], and the driver keeps retrying.
//   - [Driver.WriteLabeled] also journals the response under a label, which [Driver.Recall],
//     [Driver.CheckUnused] and [Driver.Forget] look up.
//   - [Driver.WriteKeyed] also relies on the inbox's message key, so it survives the loss of its
//     response. [Driver.StartBatch] sends the inbox calls of several callers as one [Batch].
//   - [Driver.WriteUnregistered] is not retried once it may have run.
//
// The driver copies each [Command], so its caller may reuse the buffers. Every failure of a request
// is or wraps an [*Error], whose outcome covers all attempts. The result of a write with an
// ephemeral key has a [Lifetime], which ends before the cluster can delete that key.
//
// # Other RPCs
//
// [Driver.Watch], [Driver.Snapshot], [Query], [Driver.Status], [Driver.ChangeMembers] and
// [Driver.TransferLeader] find a suitable node, on connections of their own.
//
// DESIGN.md describes the inside.
package engine
