package check

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/kvonce/kvonce/jepsen/history"
)

// changelog is the sequence of events that watchers must see.
//
// The writes determine the whole sequence, except for the revisions at which keys with a TTL and
// ephemeral keys are removed. Each such removal is taken from a watcher that saw it, and all other
// watchers must then see it too.
type changelog struct {
	events []history.KeyEvent
	// transient holds the ephemeral keys and the keys with a TTL.
	transient map[string]*transientKey
}

type transientKey struct {
	ttl     bool
	created uint64
	// removal is the event that removed the key, or the zero value if no watcher saw that event.
	removal history.KeyEvent
	seenBy  uint64
}

// keyState holds the last put of each existing key.
type keyState map[string]history.KeyEvent

func (s keyState) apply(e history.KeyEvent) {
	if e.Type == history.KeyPut {
		s[e.Key] = e
	} else {
		delete(s, e.Key)
	}
}

// between returns the existing keys in [start, end), in order.
func (s keyState) between(start, end string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(key string) bool { return key < start || key >= end })
}

// eventsOf returns the events that an edit causes in this state.
func (s keyState) eventsOf(edit history.Edit, revision uint64) (events []history.KeyEvent) {
	switch edit.Type {
	case history.EditDelete:
		edit.End = edit.Key + "\x00"
	case history.EditDeleteRange:
	default:
		previous := s[edit.Key]
		return []history.KeyEvent{{Type: history.KeyPut, Key: edit.Key, Revision: revision, Value: edit.Value,
			Created: cmp.Or(previous.Created, revision), Version: previous.Version + 1}}
	}
	for _, key := range s.between(edit.Key, edit.End) {
		events = append(events, history.KeyEvent{Type: history.KeyDeleted, Key: key, Revision: revision})
	}
	return events
}

// newChangelog builds a changelog by replaying the given writes, which must be sorted by revision.
func newChangelog(writes []history.Operation) *changelog {
	log, state := &changelog{transient: map[string]*transientKey{}}, keyState{}
	for _, op := range writes {
		for _, edit := range op.Edits {
			events := state.eventsOf(edit, op.Revision)
			log.append(events)
			if edit.Type == history.EditTTL || edit.Type == history.EditEphemeral {
				log.transient[edit.Key] = &transientKey{ttl: edit.Type == history.EditTTL, created: op.Revision}
				continue
			}
			for _, e := range events {
				state.apply(e)
			}
		}
	}
	return log
}

// append adds events to the changelog. If one transaction has consecutive puts of the same key,
// only the last put is kept.
func (l *changelog) append(events []history.KeyEvent) {
	if n := len(l.events); n > 0 && len(events) == 1 {
		last, e := l.events[n-1], events[0]
		if last.Type == history.KeyPut && e.Type == history.KeyPut && last.Key == e.Key && last.Revision == e.Revision {
			l.events = l.events[:n-1]
		}
	}
	l.events = append(l.events, events...)
}

// addRemovals adds the removals of transient keys that watchers saw. It leaves out any impossible
// removal, so that the removal is later reported as an invented event.
func (l *changelog) addRemovals(f *findings, watches []*history.Operation) {
	for _, op := range watches {
		for _, b := range op.Watch.Batches {
			for _, e := range b.Events {
				switch k := l.transient[e.Key]; {
				case k == nil || e.Type == history.KeyPut || e.Revision <= k.created:
				case k.ttl && e.Type != history.KeyExpired:
				case k.removal.Revision == 0:
					k.removal, k.seenBy = e, op.ID
					l.events = append(l.events, e)
				case k.removal != e:
					f.add(WatchersDisagree, e.Key, ids(k.seenBy, op.ID), "the key was removed by %+v and by %+v", k.removal, e)
				}
			}
		}
	}
	slices.SortStableFunc(l.events, func(a, b history.KeyEvent) int { return cmp.Compare(a.Revision, b.Revision) })
}

// between returns the events of the revisions in (after, upTo].
func (l *changelog) between(after, upTo uint64) []history.KeyEvent {
	end := func(revision uint64) int {
		return sort.Search(len(l.events), func(i int) bool { return l.events[i].Revision > revision })
	}
	return l.events[end(after):end(max(after, upTo))]
}

func (l *changelog) contains(e history.KeyEvent) bool {
	return e.Revision > 0 && slices.Contains(l.between(e.Revision-1, e.Revision), e)
}

// removalUnseen reports whether a key may have been removed without any watcher seeing it.
func (l *changelog) removalUnseen(key string) bool {
	k := l.transient[key]
	return k != nil && k.removal.Revision == 0
}
