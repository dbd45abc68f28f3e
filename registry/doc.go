// Package registry implements the client registry, which deduplicates requests.
//
// It follows Unmesh Joshi's Idempotent Receiver (Patterns of Distributed Systems, chapter 15) and
// extends the session rules of Ongaro's thesis (section 6.3). A client gets its ID from a
// replicated counter and gives each request a sequence number. The registry stores each response
// until the client acknowledges it. A retry gets the stored response and is not executed again.
//
// The package is deterministic. A registry changes only while the state machine applies a log
// entry. The state machine passes cluster time, limits and log position as arguments. Two
// registries that receive the same calls are equal.
//
// Records are immutable and live in ordered copy-on-write tables, so [Registry.Copy] is O(1).
package registry
