package registry

// Limits fixed by the log and snapshot formats.
const (
	// MaxNameBytes is the maximum length of a client name or user name.
	MaxNameBytes = 256
	// MaxSequence is the highest sequence number.
	MaxSequence = 1<<63 - 1
	// MaxWindow is the upper bound of Limits.Window.
	MaxWindow = 1 << 16
	// ResponseOverhead is the number of bytes added to each stored response for quota accounting.
	ResponseOverhead = 128
	// smallResponse is the maximum size of a small response. A small response to a client's first
	// outstanding request is exempt from the total quota, because the client could not make
	// progress otherwise.
	smallResponse = 1024
)

// The record kinds used in snapshots and digests. The kinds that can expire have the lowest values.
// Among items with the same deadline, the lowest kind is removed first.
const (
	KindClient    = 1
	KindTombstone = 2
	KindResponse  = 16
)

// Verifier is the SHA-256 hash of a client's secret.
type Verifier [32]byte

// Fingerprint distinguishes requests that use the same sequence number. It is a scheme byte
// followed by a 128-bit hash of the request's salt and command.
type Fingerprint [17]byte

// validSequence reports whether a client may use the sequence number.
func validSequence(seq uint64) bool { return seq >= 1 && seq <= MaxSequence }
