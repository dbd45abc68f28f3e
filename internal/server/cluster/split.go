package cluster

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// splitCheckInterval is how often a node checks for another cluster at the addresses of its
	// members.
	splitCheckInterval = 5 * time.Second
	// contactRetention is how long this node retains the record of a contact with a node of another
	// cluster.
	contactRetention = 3 * splitCheckInterval
)

// foreignNodes tracks the nodes of other clusters that have the same name as this cluster. Such a
// cluster may be a successor that was restored or recovered from this cluster, a predecessor, or a
// cluster that was started by mistake.
type foreignNodes struct {
	wake chan struct{} // signaled when a successor is seen for the first time

	mu       sync.Mutex
	contacts map[datadir.ID]contact // by directory id
}

type contact struct {
	hello *kvoncev1.PeerHello
	at    time.Time
}

// note records a contact with a node of another cluster. It does not block.
func (f *foreignNodes) note(h *kvoncev1.PeerHello) {
	f.mu.Lock()
	defer f.mu.Unlock()
	directory := idOf(h.GetFolderIncarnation())
	if len(h.GetReplaced()) > len(f.contacts[directory].hello.GetReplaced()) {
		select {
		case f.wake <- struct{}{}:
		default:
		}
	}
	f.contacts[directory] = contact{h, time.Now()}
}

// recent returns the latest hello of each node that is still in contact, in a stable order.
func (f *foreignNodes) recent() (hellos []*kvoncev1.PeerHello) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.contacts, func(_ datadir.ID, c contact) bool { return time.Since(c.at) > contactRetention })
	for _, c := range f.contacts {
		hellos = append(hellos, c.hello)
	}
	slices.SortFunc(hellos, func(a, b *kvoncev1.PeerHello) int {
		return bytes.Compare(a.GetFolderIncarnation(), b.GetFolderIncarnation())
	})
	return hellos
}

// WatchSplit stops this node if its cluster is superseded. After each check, it reports the text of
// the split-cluster alarm, or "" if there is no alarm.
func (p *Peers) WatchSplit(ctx context.Context, k *replica.Replica, report func(alarm string)) {
	tick := time.NewTicker(splitCheckInterval)
	defer tick.Stop()
	for alarm := ""; ; {
		select {
		case <-tick.C:
		case <-p.foreignNodes.wake:
		case <-ctx.Done():
			return
		}
		p.yieldToSuccessor(ctx, k, p.probeMembers(ctx, k.Members()))
		alarm = p.splitAlarm(k, alarm)
		report(alarm)
	}
}

// yieldToSuccessor stops this node permanently if a successor cluster has committed an entry and
// this cluster has no leader or quorum. The peers argument holds recent hello messages from the
// reachable members.
func (p *Peers) yieldToSuccessor(ctx context.Context, k *replica.Replica, peers []*kvoncev1.PeerHello) {
	for _, h := range p.foreignNodes.recent() {
		successor := idOf(h.GetClusterIncarnation())
		if !p.supersededBy(h) || p.contests(successor) {
			continue
		}
		contests := func(peer *kvoncev1.PeerHello) bool { return containsID(peer.GetContested(), successor) }
		switch {
		case slices.ContainsFunc(peers, contests), p.hasQuorum(ctx):
			p.contest(successor)
		case k.Leader() != nil, slices.ContainsFunc(peers, (*kvoncev1.PeerHello).GetHasLeader), ctx.Err() != nil:
			// The known leader may already be gone, so leave the decision to the next check.
		default:
			p.retire(p.dir.Supersede(successor, h.GetNodeId()))
			p.Layer.Recheck()
			return
		}
	}
}

// contest records that this cluster had a quorum while a successor was running.
func (p *Peers) contest(successor datadir.ID) {
	if err := p.dir.AddContested(successor); err != nil {
		p.config.Log.Error("cannot record the split cluster in the data directory; retrying", "error", err)
	}
	p.identityChanged(p.dir.Identity)
}

func (p *Peers) contests(successor datadir.ID) bool {
	return slices.Contains(p.dir.Identity().Contested, successor)
}

// supersededBy reports whether a node belongs to a successor. A cluster claims to replace another only
// after it has committed an entry.
func (p *Peers) supersededBy(h *kvoncev1.PeerHello) bool {
	return containsID(h.GetReplaced(), p.dir.Identity().Cluster)
}

// hasQuorum uses a linearizable read to check that this cluster currently has a quorum.
func (p *Peers) hasQuorum(ctx context.Context) bool {
	k := p.serving.Load()
	if k == nil || k.Leader() == nil {
		return false
	}
	_, err := k.Newest(ctx)
	return err == nil
}

// relation describes, for the alarm text, which side of a split the other node is on.
func (p *Peers) relation(h *kvoncev1.PeerHello) string {
	switch own := p.dir.Identity(); {
	case containsID(h.GetReplaced(), own.Cluster):
		return "the new (restored or recovered)"
	case slices.Contains(own.Supersedes, idOf(h.GetClusterIncarnation())):
		return "the old"
	}
	return "another"
}

// splitAlarm returns the text of the split-cluster alarm. It logs a message when the alarm is
// raised or cleared.
func (p *Peers) splitAlarm(k *replica.Replica, previous string) (text string) {
	for _, h := range p.foreignNodes.recent() {
		live := k.Leader() != nil || p.contests(idOf(h.GetClusterIncarnation()))
		if live && h.GetHasLeader() {
			text = fmt.Sprintf("node %s at %s serves %s cluster %x, while this node serves cluster %x",
				h.GetNodeId(), ownAddress(h), p.relation(h), h.GetClusterIncarnation(), p.dir.Identity().Cluster)
			break
		}
	}
	switch {
	case text != "" && previous == "":
		p.config.Log.Error("split cluster: two clusters with one name accept writes; stop one of them and keep its data "+
			"directories (see docs/operations/runbook.md#two-clusters-are-running)", "detail", text)
	case text == "" && previous != "":
		p.config.Log.Info("split-cluster alarm cleared")
	}
	return text
}
