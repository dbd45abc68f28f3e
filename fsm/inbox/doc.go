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
// The package is deterministic. [Inbox.Decide] returns a response and a [Change], which has no
// effect until the caller commits it.
package inbox
