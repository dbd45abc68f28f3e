package replica

import (
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

// entryBuilder builds each entry in the same memory, because only an entry's encoding is kept.
type entryBuilder struct {
	entry    fsm.Entry
	requests []fsm.Request // backing array shared by all groups
}

// reset empties the entry, and releases the commands that it refers to.
func (b *entryBuilder) reset() {
	clear(b.entry.Items)
	clear(b.requests)
	b.entry, b.requests = fsm.Entry{Items: b.entry.Items[:0]}, b.requests[:0]
}

// build returns the log entry for a batch, which is valid until reset is called. Consecutive
// requests from one client form a group.
func (b *entryBuilder) build(batch []Proposal) *fsm.Entry {
	e := &b.entry
	for i := range batch {
		x := &batch[i]
		e.NewLevel = max(e.NewLevel, x.NewLevel)
		switch {
		case x.Keepalive != nil:
			e.Keepalives = append(e.Keepalives, *x.Keepalive)
		case x.Request != nil:
			b.requests = append(b.requests, *x.Request)
			g := groupOf(e, x)
			g.Requests = b.requests[len(b.requests)-len(g.Requests)-1:]
		case x.Item != nil:
			e.Items = append(e.Items, *x.Item)
		}
	}
	return e
}

// groupOf returns the entry's last item if that item is a group of requests from the proposal's
// client. Otherwise groupOf appends a new group and returns it.
func groupOf(e *fsm.Entry, x *Proposal) *fsm.Group {
	if n := len(e.Items); n > 0 && e.Items[n-1].Kind == fsm.ItemGroup {
		if g := &e.Items[n-1].Group; g.Client == x.Client && g.Verifier == x.Verifier {
			return g
		}
	}
	e.Items = append(e.Items, fsm.Item{Kind: fsm.ItemGroup, Group: fsm.Group{Client: x.Client, Verifier: x.Verifier}})
	return &e.Items[len(e.Items)-1].Group
}

// inResultOrder returns the proposals that produce results, ordered to match those results.
// Keepalives come first.
func inResultOrder(batch []Proposal) []Proposal {
	noKeepalive := func(x Proposal) bool { return x.Keepalive == nil }
	noItem := func(x Proposal) bool { return x.Request == nil && x.Item == nil }
	if !slices.ContainsFunc(batch, noItem) {
		return batch
	}
	return append(slices.DeleteFunc(slices.Clone(batch), noKeepalive), slices.DeleteFunc(slices.Clone(batch), noItem)...)
}
