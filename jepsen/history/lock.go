package history

import "time"

// The operations of the lock workload.
const (
	// Hold is an attempt to acquire the lock. Its outcome is Applied if the lock was granted.
	Hold Kind = "hold"
	// LockedWrite is a write that is guarded by the lock. It sets the counter to the operation's
	// Number, and creates the ledger entry named by Key.
	LockedWrite Kind = "locked-write"
)

// LockLedger is the key prefix of the ledger entries that LockedWrite operations create. A Ledger
// read of this prefix records the final value of the counter in its Number field.
const LockLedger = "ledger/lock/"

// LockRecord describes an operation on a lock. Times are on the run's clock.
type LockRecord struct {
	Token uint64 `json:"token,omitempty"`
	// LiveUntil is the last time at which the lock's context was seen to be live during a Hold
	// operation, or 0. The operation's End field is the time at which the lock was granted.
	LiveUntil int64 `json:"live_until,omitempty"`
	// DelayedUntil is the time until which the harness blocked the client from sending any part of
	// a LockedWrite.
	DelayedUntil int64 `json:"delayed_until,omitempty"`
	// TTL is set in Tenure and Orphan operations.
	TTL time.Duration `json:"ttl,omitempty"`
	// Orphaned is the cluster time for which the lock of an Orphan operation was at least held
	// after its holder had died.
	Orphaned time.Duration `json:"orphaned,omitempty"`
}

// ExcessiveDrift names the fault that makes a clock run faster than locks tolerate. While it is
// active, a lock can expire before its holder gives up, and only fencing protects the writes.
const ExcessiveDrift = "excessive drift"
