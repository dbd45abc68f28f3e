package shipping

import "time"

// State summarizes a continuous backup. Its values appear in the status and in metrics.
type State string

// The states of a continuous backup.
const (
	// Starting means that the node has not read the store yet, or that the store has no base.
	Starting State = "starting"
	// Current means that the newest base and the log after it are complete, up to Status.Lag.
	Current State = "current"
	// Broken means that the newest base, or log entries after it, are missing or empty. The next
	// base repairs that.
	Broken State = "broken"
	// Conflict means that the store holds a different history under this cluster's ID. The node
	// neither writes to it nor prunes it. If Status.Contested is set, the other history was only
	// announced, and the node keeps writing.
	Conflict State = "conflict"
	// Rekeying means that the chain is complete, but is not known to be encrypted for exactly this
	// node's recipients. A base follows once all writers have the same ones.
	Rekeying State = "rekeying"
	// Unknown means that the chain was complete, but that the node cannot check that any more.
	Unknown State = "unknown"
)

// Status is what one node knows about the continuous backup.
type Status struct {
	Location string // without credentials
	// Retention and RecipientsHash are this node's settings, which the members compare.
	Retention      time.Duration
	RecipientsHash string
	// Encrypted reports whether the newest base and all segments after it are encrypted.
	Encrypted bool
	// Contested reports that another cluster with this ID has found this cluster's objects.
	Contested bool
	State     State
	// Checked reports that a recent survey of the store supports State. A node that is catching up
	// cannot complete one.
	Checked bool
	// Copied reports that this node prunes nothing, because its cluster may be a copy.
	Copied bool
	// Lag is the age of the oldest write that is not in the store, or 0 if there is none. Ticks,
	// keepalives and digest claims are not writes. While the leader ships, a follower that can
	// read the store reports the lag at its last listing.
	Lag time.Duration
	// Shipped is the last log index that is known to be in the store.
	Shipped uint64
	// BaseIndex and BaseTime describe the newest base. Both are zero if there is none.
	BaseIndex uint64
	BaseTime  time.Time
	// Oldest is the time of the oldest restorable point, or zero.
	Oldest time.Time
	// WritingBase reports whether this node is uploading a base.
	WritingBase bool
	// Err is why this node's last attempt to ship, to take a base or to prune failed, or nil.
	Err error
	// UploadedBytes and Failures count this node's uploads and failed attempts since it started.
	UploadedBytes, Failures uint64
}
