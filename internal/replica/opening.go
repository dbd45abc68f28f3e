package replica

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

var errCannotServe = errors.New("the first entries were committed, but did not take effect")

// commitOpeningEntries commits the entries that must precede every request. The gate is still closed,
// so they bypass the proposer. A leader that fails between two of them leaves the rest to the next.
func (l *leadership) commitOpeningEntries(ctx context.Context) error {
	for _, commit := range []func(context.Context) error{l.commitGenesis, l.commitJump, l.commitMinLevel} {
		if err := commit(ctx); err != nil {
			return err
		}
	}
	if !l.machine.View().CanServe() {
		return errCannotServe
	}
	return nil
}

// commitGenesis commits the first entry of a new cluster.
func (l *leadership) commitGenesis(ctx context.Context) error {
	if l.machine.View().Initialized() {
		return nil
	}
	genesis := l.genesis
	genesis.Settings = genesis.Settings.ForGenesis()
	_, _ = rand.Read(genesis.ClusterID[:]) // never fails
	return l.commit(ctx, fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}})
}

// commitJump commits the first entry of a cluster that was restored from a backup. This entry makes
// the revision and other counters jump ahead. Any entry would have that effect, but committing one
// before the gate opens keeps linearizable reads from reporting the backup's revision.
func (l *leadership) commitJump(ctx context.Context) error {
	if !l.machine.View().JumpPending() {
		return nil
	}
	return l.commit(ctx, fsm.Entry{})
}

// commitMinLevel raises a new cluster, or the data of an older release, to fsm.MinServingLevel.
// Unlike a later level change, it need not wait for absent members: the handshake rejects any peer
// that lacks this level, so no such peer can receive the entry.
//
// In a new cluster, the same entry enables authentication, so that no crash can separate the two.
// The genesis entry cannot do that, because it is applied at level 1, which has no users.
func (l *leadership) commitMinLevel(ctx context.Context) error {
	view := l.machine.View()
	if view.CanServe() {
		return nil
	}
	l.log.Info("raising the feature level to the minimum", "now", view.Level(), "next", fsm.MinServingLevel)
	entry := fsm.Entry{NewLevel: fsm.MinServingLevel}
	if item := l.settingsForLevel(view, fsm.MinServingLevel); item != nil {
		entry.Items = []fsm.Item{*item}
	}
	enablesAuth := !founded(view) && l.initialAuth()
	if enablesAuth {
		entry.Items = append(entry.Items, initialAuthItem())
	}
	if err := l.commit(ctx, entry); err != nil {
		return err
	}
	if enablesAuth {
		l.log.Info("authentication is enabled; run 'kvnode admin token' on any node to get the first token")
	}
	return nil
}

// commit waits until an entry is applied. Cluster time stays paused until the gate opens.
func (l *leadership) commit(ctx context.Context, entry fsm.Entry) error {
	entry.Time = l.machine.View().Time()
	entry.Wall = l.proposer.wall.entryWall(ctx)
	return raftguard.Await(ctx, l.raft.Apply(entry.Encode(nil), enqueueTimeout))
}
