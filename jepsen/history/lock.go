package history

// The operations of the lock workload.
const (
	// Hold is an attempt to acquire the lock. It is applied if the lock was granted.
	Hold Kind = "hold"
	// LockedWrite sets the counter to Number through the lock, and creates the ledger entry Key.
	LockedWrite Kind = "locked-write"
)

// LockLedger is the prefix of the ledger entries of LockedWrite operations. The Number of its
// Ledger read is the final value of the counter.
const LockLedger = "ledger/lock/"

// LockRecord describes a Hold or a LockedWrite. Times are on the clock of the run.
type LockRecord struct {
	Token uint64 `json:"token,omitempty"`
	// LiveUntil is the last time at which a Hold's context was seen to be live, or 0. The End of
	// the operation is the time of the grant.
	LiveUntil int64 `json:"live_until,omitempty"`
	// DelayedUntil is the time before which the harness let no byte of a LockedWrite leave its
	// client.
	DelayedUntil int64 `json:"delayed_until,omitempty"`
}
