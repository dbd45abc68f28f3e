// Package inbox deduplicates messages from at-least-once brokers. It implements the Idempotent
// Consumer (or Inbox) pattern as part of a replicated state machine. Applications use it through
// Consumer in package client.
//
// A message is identified by a consumer name and a message key, both chosen by the application.
// [Process] records the message and runs its transaction atomically. [Begin], [Extend], [Complete]
// and [Abandon] support long-running work and external side effects. Begin grants one worker a
// lease in cluster time and a unique fencing token, and only the current token can complete the
// message. If a side effect may have occurred and a retry is unsafe, the message becomes uncertain
// and does not run again until an operator resolves it. After [Stop], an operator can resolve any
// other unfinished message too.
//
// Completed and stale records can move from memory to an [Archive], which the caller provides.
//
// # The path of a message
//
// The package is deterministic, and deciding is separate from changing:
//
//  1. The state machine passes each [Call] to [Inbox.Decide], which selects the method for the
//     call's kind (decide.go).
//  2. For a delivery, that method responds to a duplicate from its [Record], and admits a new
//     message (deliver.go). It may also grant a lease (grant.go), skip a superseded message
//     (entityorder.go), or write a dead letter (deadletter.go). The calls of a grant's holder are
//     in finish.go.
//  3. If the [Decision] requires it, the state machine runs the message's transaction, and passes
//     the result to [Decision.Ran].
//  4. [Inbox.Commit] applies the decision's [Change], which has had no effect until then.
package inbox
