// Package health watches a node's disk, data files and quotas. It forecasts when they will be full,
// warns operators, and finds out whether a quorum of voters can still store writes.
package health

// These are the usage percentages at which a node reports a warning; deploy/alerts.yaml has the
// same thresholds. The memory threshold is lower, because garbage and in-flight requests need space
// in addition to the live heap.
const (
	QuotaWarningPercent  = 80
	MemoryWarningPercent = 70
)

// Usage is how much of a limited resource is in use. A Limit of 0 means that there is no limit or
// that it is unknown.
type Usage struct{ Used, Limit uint64 }

// Percent returns the share of the limit that is in use, or 0 if there is no limit.
func (u Usage) Percent() uint64 {
	if u.Limit == 0 {
		return 0
	}
	return 100 * u.Used / u.Limit
}

// Warning is a condition that needs an operator's attention, although the node may be ready.
type Warning struct {
	// Name identifies the warning. For a quota, it is the setting's name, with the suffix
	// "_projected" if the warning is about projected usage. docs/operations/monitoring.md lists all
	// names.
	Name    string
	Message string
	// Exhausted reports that a limit has been reached, not just approached.
	Exhausted bool
}
