// Package registry implements the client registry, which deduplicates requests.
//
// It follows Unmesh Joshi's Idempotent Receiver (Patterns of Distributed Systems, chapter 15) and
// extends the session rules of Ongaro's thesis (section 6.3). A client gets its ID from a
// replicated counter and gives each request a sequence number. The registry stores each response
// until the client acknowledges it. A retry gets the stored response and is not executed again.
//
// # The life of a client
//
//  1. [Registry.Register] creates the client (register.go).
//  2. For each of its log entries, the state machine calls [Registry.Open], then
//     [OpenClient.Request] for each request, and finally [OpenClient.End] (request.go). A request
//     either replays its stored response, or runs its [Command] and stores the response.
//  3. Each request carries the client's [Progress], which acknowledges earlier responses, so that
//     the registry can delete them (progress.go). Quotas limit those that remain (quota.go).
//  4. [Registry.Close] or expiry removes the client (expiry.go). A [Tombstone] retains the outcomes
//     of its last requests for late retries, until it expires too.
//
// # Determinism
//
// Apart from loading and restoring, a registry changes only while the state machine applies a log
// entry. The state machine passes cluster time, limits and log position as arguments. Two
// registries that receive the same calls are equal.
//
// Records are immutable and live in ordered copy-on-write tables, so [Registry.Copy] is O(1).
package registry
