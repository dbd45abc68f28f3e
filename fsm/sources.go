package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// sourcesMarker is the first byte of a response that lists its sources. No Failure has this value.
const sourcesMarker = 0xff

// Source is a key or key range that an operation's result reveals information about.
type Source struct {
	Key []byte
	// Range is true if the source is the range [Key, End). An empty End means unbounded.
	Range bool
	End   []byte
}

// sourcesOf returns the sources to store with a message's response. Sources use memory for as long
// as the result is retained, so they are stored only if a permission check will need them.
func (s *State) sourcesOf(command *Command, succeeded bool) (list []Source) {
	needed := s.Level() >= sourcesLevel && s.Access().Enabled && command.Inbox.Scope == inbox.ScopeUser
	if !needed {
		return nil
	}
	ops := command.Txn.Else
	if succeeded {
		ops = command.Txn.Then
	}
	for i := range ops {
		op := &ops[i]
		plainPut := (op.Kind == Put || op.Kind == PutKeepTTL) && !op.Previous
		switch {
		case plainPut:
			// The result is empty, so it needs no source.
		case op.Kind == JoinLock, op.Kind == TryLock:
			start, end := LockRange(op.Key)
			list = append(list, Source{Key: []byte(start), Range: true, End: []byte(end)})
		case op.Kind == PutNext:
			start, end := NextKeyRange(op.Key)
			list = append(list, Source{Key: start, Range: true, End: end})
		default:
			isRange := op.Kind == ReadRange || op.Kind == DeleteRange
			list = append(list, Source{Key: op.Key, Range: isRange, End: op.End})
		}
	}
	return list
}

// appendSources appends the list of sources. It appends nothing for an empty list, which preserves
// the encoding of earlier feature levels.
func appendSources(b []byte, list []Source) []byte {
	if len(list) == 0 {
		return b
	}
	return canon.AppendList(append(b, sourcesMarker), list, func(s *Source, b []byte) []byte {
		b = canon.AppendBytes(b, s.Key)
		b = canon.AppendBool(b, s.Range)
		return canon.AppendBytes(b, s.End)
	})
}

// decodeSources reads the list that follows sourcesMarker.
func decodeSources(r *canon.Reader) []Source {
	list := canon.ReadList(r, r.Len(), func(r *canon.Reader) Source {
		return Source{r.Bytes(MaxCommandBytes), r.Bool(), r.Bytes(MaxCommandBytes)}
	})
	if len(list) == 0 {
		r.Fail(canon.ErrNotCanonical)
	}
	return list
}
