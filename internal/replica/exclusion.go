package replica

import "fmt"

// VerdictKind is a reason why a node must stay out of its cluster. It is also the name of the file
// that stores the verdict.
type VerdictKind string

// A node learns these findings from its peers, so it cannot rely on learning them again after a
// restart. No other failure is stored, because a wrong flag or a false alarm that affects a
// majority must end with its cause.
const (
	RolledBack VerdictKind = "rolled-back" // the log lacks entries that the node had acknowledged
	Diverged   VerdictKind = "diverged"    // the state differs from that of a majority
	Removed    VerdictKind = "removed"     // the node is no longer a member
)

// VerdictKinds lists every kind of verdict.
var VerdictKinds = []VerdictKind{RolledBack, Diverged, Removed}

// Verdict is a fatal error that must be stored in the data directory before the node exits.
type Verdict struct {
	Kind   VerdictKind
	Reason string
}

func (v *Verdict) Error() string { return v.Reason }

// NewVerdict returns an UnrecoverableError that wraps a Verdict with a formatted reason.
func NewVerdict(kind VerdictKind, format string, args ...any) error {
	return &UnrecoverableError{&Verdict{kind, fmt.Sprintf(format, args...)}}
}
