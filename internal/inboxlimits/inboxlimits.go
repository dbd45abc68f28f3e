// Package inboxlimits holds the inbox's fixed limits, so that the client can check them without
// importing the state machine. They decide replicated results and must never change.
package inboxlimits

// Maximum sizes, in bytes.
const (
	ConsumerBytes    = 1024    // a consumer name
	MessageKeyBytes  = 4096    // a message key or entity name
	FingerprintBytes = 64      // a fingerprint
	LabelBytes       = 1024    // a correlation ID, reason or redrive key
	PayloadBytes     = 1 << 20 // the setting inbox_payload_bytes
)

// DurationMs is the maximum retention, lease or idempotency window (100 years).
const DurationMs = 100 * 365 * 24 * 3600 * 1000

// WindowMinimums returns the lower bounds that an idempotency window must meet for any attempt to
// fit in it, given the lease and the maximum clock skew. The inbox reports the first one violated.
func WindowMinimums(lease, maxSkew uint64) []uint64 { return []uint64{2 * maxSkew, lease + maxSkew} }
