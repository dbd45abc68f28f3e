// Package inboxlimits holds the inbox's fixed limits, so that the client can check them without
// importing the state machine. The limits affect replicated results and must never change.
package inboxlimits

// Maximum sizes, in bytes.
const (
	ConsumerBytes    = 1024    // a consumer name
	MessageKeyBytes  = 4096    // a message key or entity name
	FingerprintBytes = 64      // a fingerprint
	LabelBytes       = 1024    // a correlation ID, reason or redrive key
	PayloadBytes     = 1 << 20 // the highest value of the inbox_payload_bytes setting
)

// BatchMessages is the maximum number of messages in a batch. A response that reports all of them as
// not run is still small enough for the client registry's exemption from its quotas.
const BatchMessages = 1000

// DurationMs is the maximum retention, lease or idempotency window (100 years).
const DurationMs = 100 * 365 * 24 * 3600 * 1000

// WindowMinimums returns the lower bounds on an idempotency window, given the lease and the maximum
// clock skew. A window below any of these bounds is too short for an attempt. The inbox reports the
// first bound that is violated.
func WindowMinimums(lease, maxSkew uint64) []uint64 { return []uint64{2 * maxSkew, lease + maxSkew} }

// reservedPart is the inverse of the fraction that a consumer must leave free.
const reservedPart = 8

// Share returns how much one consumer may use of a shared quota, given the amount that the other
// consumers leave available.
func Share(available uint64) uint64 { return available - available/reservedPart }
