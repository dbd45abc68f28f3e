package history

// The operations of an accidents round.
const (
	// Administer is a series of commands that an administrator sends from a new client. Its outcome
	// is Applied if all of them succeeded.
	Administer Kind = "administer"
	// Probe is a small write by the quiet tenant.
	Probe Kind = "probe"
	// Tenure is one grant of the lock named by Key, to a holder that keeps it for as long as it
	// can. Its Lock field is used as in a Hold operation.
	Tenure Kind = "tenure"
	// Release is an operator's forced release of the grant that Key and Lock.Token identify.
	Release Kind = "release"
	// Orphan is the observation of a lock whose holder has died. Its outcome is Applied if the lock
	// was freed.
	Orphan Kind = "orphan"
)

// CodePaused is recorded instead of INBOX_FULL if the reason is that the consumer is paused.
const CodePaused = "PAUSED"

// The events of an accidents round.
const (
	// Surveyed means that the harness queried the health of all nodes; see Event.Health.
	Surveyed EventType = "surveyed"
	// Measured means that the harness measured Node after the last action; see Event.Footprint.
	Measured EventType = "measured"
)

// Health is what one node reports to a monitoring system.
type Health struct {
	Node string `json:"node"`
	// Responds means that the node responded to its health checks in time. Healthy means that they
	// all passed.
	Responds bool `json:"responds,omitempty"`
	Healthy  bool `json:"healthy,omitempty"`
	// Leader is the leader that the node's status names.
	Leader string `json:"leader,omitempty"`
	// Warnings holds the names of the warnings in the node's status.
	Warnings []string `json:"warnings,omitempty"`
}

// Footprint is a node's resource use, together with the inputs of the capacity formulas. Sizes are
// in bytes.
type Footprint struct {
	Memory  int64 `json:"memory"`
	Disk    int64 `json:"disk"`
	Archive int64 `json:"archive"`

	Resident int64 `json:"resident"`
	Records  int64 `json:"records"`
	Results  int64 `json:"results"`
	// Snapshot is the log index of the node's latest snapshot.
	Snapshot uint64 `json:"snapshot"`
}
