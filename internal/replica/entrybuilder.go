package replica

import (
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

// entryBuilder builds each entry in the same memory, because only an entry's encoding is kept.
type entryBuilder struct {
	entry fsm.Entry
	// requests backs the Requests of all groups in the entry. The last group's are at its end.
	requests []fsm.Request
}

// build returns the log entry for a batch, which is valid until reset is called. Consecutive
// requests from one client form a group.
func (b *entryBuilder) build(proposals []Proposal) *fsm.Entry {
	entry := &b.entry
	for i := range proposals {
		proposal := &proposals[i]
		entry.NewLevel = max(entry.NewLevel, proposal.NewLevel)
		switch {
		case proposal.Keepalive != nil:
			entry.Keepalives = append(entry.Keepalives, *proposal.Keepalive)
		case proposal.Request != nil:
			b.addRequest(proposal)
		case proposal.Item != nil:
			entry.Items = append(entry.Items, *proposal.Item)
		}
	}
	return entry
}

func (b *entryBuilder) addRequest(proposal *Proposal) {
	group := b.groupFor(proposal)
	groupStart := len(b.requests) - len(group.Requests)
	b.requests = append(b.requests, *proposal.Request)
	group.Requests = b.requests[groupStart:]
}

// groupFor returns the entry's last item if that is a group of requests from the proposal's client.
// Otherwise it appends a new group and returns that.
func (b *entryBuilder) groupFor(proposal *Proposal) *fsm.Group {
	if n := len(b.entry.Items); n > 0 {
		last := &b.entry.Items[n-1]
		isSameClient := last.Group.Client == proposal.Client && last.Group.Verifier == proposal.Verifier
		if last.Kind == fsm.ItemGroup && isSameClient {
			return &last.Group
		}
	}
	group := fsm.Group{Client: proposal.Client, Verifier: proposal.Verifier}
	b.entry.Items = append(b.entry.Items, fsm.Item{Kind: fsm.ItemGroup, Group: group})
	return &b.entry.Items[len(b.entry.Items)-1].Group
}

// reset empties the entry, and releases the commands that it refers to.
func (b *entryBuilder) reset() {
	clear(b.entry.Items)
	clear(b.requests)
	b.entry = fsm.Entry{Items: b.entry.Items[:0]}
	b.requests = b.requests[:0]
}

// inResultOrder returns the proposals that produce results, in the order in which [fsm.State.Apply]
// returns those: keepalives first. A proposal that only advances the time or the feature level
// produces none.
func inResultOrder(proposals []Proposal) []Proposal {
	hasNoKeepalive := func(p Proposal) bool { return p.Keepalive == nil }
	hasNoItem := func(p Proposal) bool { return p.Request == nil && p.Item == nil }
	if !slices.ContainsFunc(proposals, hasNoItem) {
		return proposals
	}
	keepalives := slices.DeleteFunc(slices.Clone(proposals), hasNoKeepalive)
	items := slices.DeleteFunc(slices.Clone(proposals), hasNoItem)
	return append(keepalives, items...)
}
