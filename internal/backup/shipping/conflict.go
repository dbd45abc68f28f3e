package shipping

import (
	"context"
	"fmt"
	"path"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// conflictError is the evidence that the store holds another history. It stands for as long as
// all of its objects exist, even if the log that revealed it is compacted.
type conflictError struct {
	objects []string // the first is the one to dispute
	first   uint64   // the lowest index in the objects
	reason  string
}

func (c *conflictError) Error() string {
	return "the store holds a different history under this cluster's ID: " + c.reason
}

// conflictIn returns the conflict that o shows, alone or with the object before it, or nil.
func conflictIn(previous, o object) *conflictError {
	switch {
	case o.origin == foreign:
		return &conflictError{[]string{o.Name}, o.First, "this cluster did not write " + path.Base(o.Name)}
	case previous.contradicts(o):
		if previous.origin == own {
			previous, o = o, previous
		}
		return &conflictError{[]string{previous.Name, o.Name}, min(previous.First, o.First),
			fmt.Sprintf("%s contradicts %s", path.Base(o.Name), path.Base(previous.Name))}
	}
	return nil
}

func (c *conflictError) stands(ctx context.Context, h *history.History) (bool, error) {
	for _, name := range c.objects {
		if exists, err := h.Exists(ctx, name); !exists {
			return false, err
		}
	}
	return true, nil
}

// raise stops this node's uploads and pruning.
func (s *Shipper) raise(c *conflictError) {
	s.update(func(k *knowledge) { k.conflict, k.verified = c, false })
	s.failed("ALARM: this node has stopped writing to the continuous backup", c)
	s.requestSurvey()
}

// conflictGuard is a writer that fails during a conflict, which ends a base that is in progress.
type conflictGuard struct{ *Shipper }

func (g conflictGuard) Write(b []byte) (int, error) {
	if c := g.knowledge().conflict; c != nil {
		return 0, c
	}
	return len(b), nil
}
