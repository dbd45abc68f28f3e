package service

import (
	"iter"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inspectionResponse serves an authorized read of a client or of the locks.
func inspectionResponse(view *fsm.State, creds access.Credentials, m *kvoncev1.Read) *kvoncev1.Response {
	result, grants := &kvoncev1.ReadResult{Revision: view.Revision()}, keyGrants(view, creds)
	if m.GetClient() != nil {
		result.Client = clientView(view, grants, m.GetClient())
		result.More = result.Client.Next != nil
	} else {
		result.Locks, result.More = lockPage(view, grants, m.GetLocks())
	}
	return responseToRead(view, result)
}

// keyGrants returns the grants that let an authenticated caller read keys, sorted by name.
func keyGrants(view *fsm.State, creds access.Credentials) (grants []access.Grant) {
	if permits(view, creds, needOfRange(access.Read, nil, nil)) {
		return []access.Grant{{Beginning: true}}
	}
	user, _ := view.Access().UserOf(creds, view.Time())
	for _, role := range view.Access().Roles {
		if slices.Contains(user.Roles, role.Name) {
			grants = append(grants, role.Grants...)
		}
	}
	// Every grant for keys includes reading.
	grants = slices.DeleteFunc(grants, func(g access.Grant) bool { return g.Space != access.Keys })
	slices.SortFunc(grants, func(a, b access.Grant) int { return strings.Compare(a.Name, b.Name) })
	return grants
}

// keyIndex calls f for each key in order, starting at the given key, until f returns false.
type keyIndex func(from string, f func(fsm.EphemeralKey) bool)

// readableKeys iterates over the keys that the sorted grants cover. It seeks to each grant, because
// a filtered scan would need either unbounded work or a cursor that names a forbidden key.
func readableKeys(each keyIndex, grants []access.Grant, start string) iter.Seq[fsm.EphemeralKey] {
	return func(yield func(fsm.EphemeralKey) bool) {
		from, wanted := start, true
		for i := 0; i < len(grants) && wanted; i++ {
			g, last := grants[i], ""
			each(max(from, g.Name), func(k fsm.EphemeralKey) bool {
				if covered := k.Key == g.Name || (g.Beginning && strings.HasPrefix(k.Key, g.Name)); !covered {
					return false
				}
				last, wanted = k.Key, yield(k)
				return wanted
			})
			from = max(from, last+"\x00") // Grants can overlap.
		}
	}
}

func lockPage(view *fsm.State, grants []access.Grant, m *kvoncev1.LocksRead) ([]*kvoncev1.LockEntry, bool) {
	prefix := string(m.GetPrefix())
	return page(m.GetLimit(), func(add func(*kvoncev1.LockEntry) bool) {
		for k := range readableKeys(view.EachQueueKey, grants, max(prefix, string(m.GetAfterKey())+"\x00")) {
			if !strings.HasPrefix(k.Key, prefix) || !add(lockEntryTo(view, k)) {
				return
			}
		}
	})
}

func lockEntryTo(view *fsm.State, k fsm.EphemeralKey) *kvoncev1.LockEntry {
	e := &kvoncev1.LockEntry{Name: []byte(k.Lock), Key: []byte(k.Key), Token: k.Token, Held: k.Held, ClientId: k.Client}
	if c, ok := view.Registry().Client(k.Client); ok {
		e.ClientName = c.Name
	}
	return e
}

func clientInfoTo(c *registry.Client, now uint64) *kvoncev1.ClientInfo {
	return &kvoncev1.ClientInfo{Id: c.ID, Name: c.Name, TtlMs: c.TTL, IdleMs: now - c.LastActive, FirstOutstanding: c.First,
		Answers: c.Responses(), AnswerBytes: c.ResponseBytes(), Ordered: c.Ordered, Window: c.Window, User: c.User}
}

var tombstoneStates = map[registry.Reason]kvoncev1.ClientView_State{
	registry.ReasonIdle:     kvoncev1.ClientView_EXPIRED,
	registry.ReasonClosed:   kvoncev1.ClientView_CLOSED,
	registry.ReasonRestored: kvoncev1.ClientView_RESTORED,
}

func clientView(view *fsm.State, grants []access.Grant, m *kvoncev1.ClientRead) *kvoncev1.ClientView {
	// The functions that fill the page advance the cursors in out.Next.
	out := &kvoncev1.ClientView{Info: &kvoncev1.ClientInfo{Id: m.GetId()}, Next: &kvoncev1.ClientRead{Id: m.GetId(),
		AfterSequence: min(m.GetAfterSequence(), registry.MaxSequence), AfterKey: m.GetAfterKey(), Limit: m.GetLimit()}}
	var moreSequences, moreKeys bool
	if c, ok := view.Registry().Client(m.GetId()); ok {
		out.State, out.Info = kvoncev1.ClientView_REGISTERED, clientInfoTo(c, view.Time())
		moreSequences, moreKeys = addResponses(out, view.Registry()), addKeys(out, view, grants)
	} else if t, ok := view.Registry().Tombstone(m.GetId()); ok {
		out.State, out.Info.FirstOutstanding = tombstoneStates[t.Reason], t.First
		moreSequences = addVerdicts(out, t)
	} else {
		out.Verdicts = []*kvoncev1.VerdictRange{{First: out.Next.AfterSequence + 1, Outcome: kvoncev1.Outcome_UNKNOWN}}
	}
	if !moreSequences && !moreKeys {
		out.Next = nil
	}
	return out
}

func addResponses(out *kvoncev1.ClientView, r *registry.Registry) (more bool) {
	out.Responses, more = page(out.Next.Limit, func(add func(*kvoncev1.StoredResponse) bool) {
		r.EachResponse(out.Info.Id, out.Next.AfterSequence+1, func(seq uint64, o registry.Outcome, size, term uint64) bool {
			return add(&kvoncev1.StoredResponse{Sequence: seq, Outcome: outcomeTo(o), Bytes: size, Term: term})
		})
	})
	if n := len(out.Responses); n > 0 {
		out.Next.AfterSequence = out.Responses[n-1].Sequence
	}
	return more
}

func addKeys(out *kvoncev1.ClientView, view *fsm.State, grants []access.Grant) bool {
	owned := func(from string, f func(fsm.EphemeralKey) bool) { view.EachEphemeralKey(out.Info.Id, from, f) }
	entries, more := page(out.Next.Limit, func(add func(*kvoncev1.LockEntry) bool) {
		for k := range readableKeys(owned, grants, string(out.Next.AfterKey)+"\x00") {
			if !add(lockEntryTo(view, k)) {
				return
			}
		}
	})
	for _, e := range entries {
		if out.Next.AfterKey = e.Key; e.Token != 0 {
			out.Locks = append(out.Locks, e)
		} else {
			out.EphemeralKeys = append(out.EphemeralKeys, e.Key)
		}
	}
	return more
}

func addVerdicts(out *kvoncev1.ClientView, t *registry.Tombstone) (more bool) {
	out.Verdicts, more = page(out.Next.Limit, func(add func(*kvoncev1.VerdictRange) bool) {
		v := verdictRange(t, out.Next.AfterSequence+1)
		for add(v) && v.Last != 0 {
			out.Next.AfterSequence = v.Last
			v = verdictRange(t, v.Last+1)
		}
	})
	return more
}

// verdictRange returns the longest range with one verdict that starts at the given sequence number.
// The verdict is constant before the tombstone's bitmap and after it.
func verdictRange(t *registry.Tombstone, first uint64) *kvoncev1.VerdictRange {
	verdict, end := t.RecordedOutcome(first), min(t.First+8*uint64(len(t.Applied)), registry.MaxSequence)
	for seq := max(first, t.First); seq <= end; seq++ {
		if t.RecordedOutcome(seq) != verdict {
			return &kvoncev1.VerdictRange{First: first, Last: seq - 1, Outcome: outcomeTo(verdict)}
		}
	}
	return &kvoncev1.VerdictRange{First: first, Outcome: outcomeTo(verdict)}
}
