// Package consume is the loop that takes messages from a broker, runs a handler and settles each
// message, together with the types that handlers and broker adapters use. It does not depend on
// where message keys are recorded, and it does not link the cluster's client.
//
// An application does not start the loop itself. It calls the Run method of a store:
//
//   - [github.com/kvonce/kvonce/client/sqlinbox.Inbox] records keys in the application's own SQL
//     database.
//   - [github.com/kvonce/kvonce/client.Consumer] records them in a kvonce cluster. Package client has
//     aliases for this package's types, errors and options, so its users need not import both.
//
// Both take a [Source] from one of the packages under broker/, and the same options, such as
// [WithConcurrency]. [Run] and [Replay] describe what the loop guarantees. A handler controls its
// retries with [GiveUp], [RetryLater] and [NotSent].
package consume
