package replica

import "fmt"

// ExclusionKind is a reason why a node must stay out of its cluster. It is also the name of the
// file that stores the exclusion.
type ExclusionKind string

// A node learns these findings from its peers, so it cannot rely on learning them again after a
// restart. No other failure is stored, because a wrong flag or a false alarm that affects a
// majority must end with its cause.
const (
	RolledBack ExclusionKind = "rolled-back" // the log lacks entries that the node had acknowledged
	Diverged   ExclusionKind = "diverged"    // the state differs from that of a majority
	Removed    ExclusionKind = "removed"     // the node is no longer a member
)

// ExclusionKinds lists every kind of exclusion.
var ExclusionKinds = []ExclusionKind{RolledBack, Diverged, Removed}

// Exclusion is a fatal error that must be stored in the data directory before the node exits.
type Exclusion struct {
	Kind   ExclusionKind
	Reason string
}

func (v *Exclusion) Error() string { return v.Reason }

// NewExclusion returns an UnrecoverableError that wraps an Exclusion with a formatted reason.
func NewExclusion(kind ExclusionKind, format string, args ...any) error {
	return &UnrecoverableError{&Exclusion{kind, fmt.Sprintf(format, args...)}}
}
