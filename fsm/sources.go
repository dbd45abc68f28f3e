package fsm

import (
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// sourcesLevel is the feature level from which the stored response of a message lists its sources.
const sourcesLevel = 3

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
func (s *State) sourcesOf(c *Command, succeeded bool) (list []Source) {
	if s.Level() < sourcesLevel || !s.Access().Enabled || c.Inbox.Scope != inbox.ScopeUser {
		return nil
	}
	ops := c.Txn.Else
	if succeeded {
		ops = c.Txn.Then
	}
	for i := range ops {
		if o := &ops[i]; o.Kind == JoinLock || o.Kind == TryLock {
			start, end := LockRange(o.Key)
			list = append(list, Source{[]byte(start), true, []byte(end)})
		} else if o.Kind != Put && o.Kind != PutKeepTTL || o.Previous { // A plain put has an empty result, so it needs no source.
			list = append(list, Source{o.Key, o.Kind == ReadRange || o.Kind == DeleteRange, o.End})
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
		return canon.AppendBytes(canon.AppendBool(canon.AppendBytes(b, s.Key), s.Range), s.End)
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
