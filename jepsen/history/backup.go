package history

// Post is a transaction that increments one counter and creates the ledger entry named by Key.
// Argument is the way in which it was sent, and Number is the counter's new value.
const Post Kind = "post"

// Tally is a linearizable read of the counter that Post operations increment.
const Tally Kind = "tally"

// The ways to send a Post operation. The cluster stores a response for the first two.
const (
	AsRegistered   = "registered"
	AsMessage      = "message"
	AsUnregistered = "unregistered"
)

// The events of a run with a continuous backup. Such a run has a series of clusters, each restored
// from the backup of the one before. A cluster's events come in this order, and are followed by a
// Rebuilt event with the Index from which the next cluster continues.
const (
	// Protected means that the backup must have no gap from Index on.
	Protected EventType = "protected"
	// Audited holds the Contents of the cluster itself, read after its last write.
	Audited EventType = "audited"
	// Listed holds a Listing of the cluster's backup.
	Listed EventType = "listed"
	// Inspected holds a Point that was restored from the cluster's backup.
	Inspected EventType = "inspected"
)

// Contents is what a cluster holds of the Post operations. The maps are indexed by their keys.
type Contents struct {
	Counter   int64                     `json:"counter"`
	Revisions map[string]uint64         `json:"revisions"`
	Responses map[string]StoredResponse `json:"responses,omitempty"`
}

// StoredResponse is the response to a retry that a cluster recognized as one.
type StoredResponse struct {
	Number   int64  `json:"number"`
	Revision uint64 `json:"revision"`
	Result   string `json:"result,omitempty"` // of a message, which records its own key
}

// Range is an inclusive range of log indexes.
type Range struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// Listing is what a copy of the store claims to be able to restore.
type Listing struct {
	Ranges []Range `json:"ranges"`
	// Window is when the retention window began at the store's last deletion, on the run's clock.
	Window int64 `json:"window"`
}

// Has reports whether an index is in one of the ranges.
func (l *Listing) Has(index uint64) bool {
	for _, r := range l.Ranges {
		if r.First <= index && index <= r.Last {
			return true
		}
	}
	return false
}

// Last returns the highest index in the ranges, or 0.
func (l *Listing) Last() (last uint64) {
	for _, r := range l.Ranges {
		last = max(last, r.Last)
	}
	return last
}

// Target selects the point of a restore. At most one field is set; none means the latest point.
type Target struct {
	Index    uint64 `json:"index,omitempty"`
	Revision uint64 `json:"revision,omitempty"`
	At       int64  `json:"at,omitempty"` // on the run's clock
}

// Point is the result of one restore.
type Point struct {
	Target Target `json:"target"`
	// Promised is set if the store's listing includes the target.
	Promised bool `json:"promised"`
	// Error is the output of a restore that failed. Otherwise it reported Index and has Contents.
	Error    string   `json:"error,omitempty"`
	Index    uint64   `json:"index,omitempty"`
	Contents Contents `json:"contents"`
}
