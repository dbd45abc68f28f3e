package shipping

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
)

// clockMarkEntries is how far back a node looks for the entry whose time a base carries.
const clockMarkEntries = 1024

// errBehindStore means that the store has entries that this node cannot compare with its log yet.
var errBehindStore = errors.New("this node has not caught up with the store")

// origin says whose history an object belongs to.
type origin int

const (
	unproven origin = iota // the log no longer has the object's last entry
	own
	foreign
)

// object is a segment, or a base described as a segment of one entry.
type object struct {
	history.Segment
	base   *storedBase // nil for a segment
	origin origin
}

// described reports whether the object's term and time are known.
func (o object) described() bool { return o.Term > 0 }

// contradicts reports whether o and next, which ends no sooner, cannot be of one history. It needs
// no log. A revision alone proves nothing, because its writer's memory may have been corrupt.
func (o object) contradicts(next object) bool {
	switch {
	case !o.described() || !next.described() || (o.origin == own && next.origin == own):
		return false
	case o.Term > next.Term, o.HasRevision && next.HasRevision && o.Revision > next.Revision && o.Time.After(next.Time):
		return true
	case o.Last == next.Last:
		return o.Term != next.Term || (!o.Time.Equal(next.Time) &&
			((o.base == nil && next.base == nil) || (o.HasRevision && next.HasRevision && o.Revision != next.Revision)))
	}
	return o.Last >= next.First && o.Time.Before(next.Earliest)
}

// judge compares stored objects with a node's log. Copies of a cluster share all IDs and often
// their terms, so the time of an entry is compared too.
type judge struct {
	replica *replica.Replica
	matched map[string]uint64 // the last indexes of own objects, so that an entry is read only once
}

func newJudge(r *replica.Replica) *judge { return &judge{r, map[string]uint64{}} }

// forgetBefore bounds the judge's memory.
func (j *judge) forgetBefore(index uint64) {
	maps.DeleteFunc(j.matched, func(_ string, last uint64) bool { return last < index })
}

func (j *judge) originOf(ctx context.Context, o object) (origin, error) {
	if j.matched[o.Name] > 0 {
		return own, nil
	}
	if o.Last > j.replica.View().Index() {
		// Only a linearizable read, made after the listing, shows that this node does not just lag.
		newest, err := j.catchUp(ctx)
		if err != nil {
			return unproven, err
		} else if o.Last > newest {
			return foreign, nil
		}
	}
	e, err := j.replica.Committed(o.Last)
	switch {
	case errors.Is(err, raft.ErrLogNotFound) || !o.described():
		return unproven, nil
	case err != nil:
		return unproven, fmt.Errorf("read log entry %d: %w", o.Last, err)
	case e.Term != o.Term || e.Type != raft.LogCommand:
		return foreign, nil
	case history.EntryTime(&e).Equal(o.Time):
		j.matched[o.Name] = o.Last
		return own, nil
	case o.base != nil && o.Time.After(history.EntryTime(&e)) &&
		(o.base.PrecedesItsState(o.base.manifest) || j.mayBeClockMark(o.Time, o.Last)):
		return unproven, nil
	}
	return foreign, nil
}

// catchUp waits until the node has applied all committed entries, and returns the last index.
func (j *judge) catchUp(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	newest, err := j.replica.Newest(ctx)
	if err != nil {
		return 0, errBehindStore
	}
	return newest.Index(), nil
}

// mayBeClockMark reports whether t may have been the highest time of the entries before index. A
// node that has just loaded a snapshot dates a base with that time.
func (j *judge) mayBeClockMark(t time.Time, index uint64) bool {
	for i := index - min(index, clockMarkEntries); i < index; i++ {
		if e, err := j.replica.Committed(i); err == nil && e.Type == raft.LogCommand && history.EntryTime(&e).Equal(t) {
			return true
		}
	}
	return uint64(t.UnixMilli()) == j.replica.View().Wall()
}
