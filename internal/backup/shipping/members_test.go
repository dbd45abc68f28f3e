package shipping

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// run starts a shipper, and lets it exchange settings with the other nodes.
func (r *rig) run(ctx context.Context, wg *sync.WaitGroup, s *Shipper, k *replica.Replica) {
	r.reports.Store(s.config.Node, func() (*kvoncev1.StatusResponse, error) {
		var warnings []*kvoncev1.Warning
		if s.Status().Copied {
			warnings = append(warnings, &kvoncev1.Warning{Name: CopyWarning})
		}
		return &kvoncev1.StatusResponse{Warnings: warnings, ContinuousBackup: &kvoncev1.ContinuousBackup{Location: r.store.String(),
			RetentionMs: uint64(s.config.Retention.Milliseconds()), RecipientsHash: s.recipients}}, ctx.Err()
	})
	members := NewMembers(s.config.Node, k, r.statusOf)
	wg.Go(func() { s.Run(ctx, k, members) })
	wg.Go(func() {
		for ok := true; ok; ok = sleep(ctx, compareInterval) {
			members.poll(ctx)
		}
	})
}

func (r *rig) statusOf(_ context.Context, id string) (*kvoncev1.StatusResponse, error) {
	if report, ok := r.reports.Load(id); ok {
		return report.(func() (*kvoncev1.StatusResponse, error))()
	}
	return &kvoncev1.StatusResponse{}, nil
}

func TestUnknownRetentionPostponesPruning(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.reports.Store(r.Nodes[2].ID, func() (*kvoncev1.StatusResponse, error) { return nil, errors.New("no route to host") })
		r.retention = 5 * time.Second
		r.ship(r.Nodes[0])
		r.awaitState(Current, r.Nodes[0])
		first := r.bases()[0]
		r.writeFor(40 * time.Second)
		require.Equal(t, first, r.bases()[0])
		r.reports.Delete(r.Nodes[2].ID)
		r.within(time.Minute, "the first base is pruned", func() bool { return r.bases()[0] != first })
	})
}

func TestDifferencesBetweenMembersAreNamed(t *testing.T) {
	own := &kvoncev1.ContinuousBackup{Location: "/a", RetentionMs: 1000, RecipientsHash: "k"}
	for want, other := range map[string]*kvoncev1.ContinuousBackup{
		"":                                      own,
		"n2 has no --backup-to":                 nil,
		"n2 has --backup-to /b":                 {Location: "/b"},
		"n2 has a different --backup-recipient": {Location: "/a", RetentionMs: 1000},
		"n2 has --backup-retention 2s":          {Location: "/a", RetentionMs: 2000, RecipientsHash: "k"},
	} {
		require.Equal(t, want, member{id: "n2", responds: true, backup: other}.difference(own))
	}
}

func TestNonVoterMayHaveItsOwnLocation(t *testing.T) {
	own := &kvoncev1.ContinuousBackup{Location: "/a", RetentionMs: 1000}
	m := member{responds: true, remote: true, backup: &kvoncev1.ContinuousBackup{Location: "/b", RetentionMs: 1000}}
	require.Empty(t, m.difference(own))
	own.RecipientsHash = "k"
	require.Contains(t, m.difference(own), "--backup-recipient")
}

func TestBackupThatEndsIsReportedUntilItIsTurnedOff(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		dir, backup := t.TempDir(), &kvoncev1.ContinuousBackup{Location: "/b"}
		start := func(m *memcluster.Node, file string, own *kvoncev1.ContinuousBackup, off bool) *Agreement {
			a := &Agreement{Members: NewMembers(m.ID, m.Replica, r.statusOf), File: filepath.Join(dir, file), TurnedOff: off,
				Own: func() *kvoncev1.ContinuousBackup { return own }, Log: slog.New(slog.DiscardHandler)}
			r.reports.Store(m.ID, func() (*kvoncev1.StatusResponse, error) {
				return &kvoncev1.StatusResponse{ContinuousBackup: own, BackupAgreement: a.Result()}, nil
			})
			return a
		}
		ended := func(a *Agreement) bool {
			require.NoError(t, a.compare(t.Context(), false))
			return a.Result().GetEnded()
		}
		require.False(t, ended(start(r.Nodes[0], "first", backup, false)))
		other := start(r.Nodes[1], "other", nil, true)
		require.False(t, ended(other))
		require.NotEmpty(t, other.Result().GetDifference())
		require.ErrorContains(t, other.TurnOff(t.Context()), "still keeps")

		require.True(t, ended(start(r.Nodes[0], "replacement", nil, false)))
		replacement := start(r.Nodes[0], "replacement", nil, false)
		other = start(r.Nodes[1], "other", nil, true)
		require.True(t, ended(other), "after a restart of all nodes")
		require.NoError(t, other.TurnOff(t.Context()))
		require.False(t, ended(replacement))

		require.False(t, ended(start(r.Nodes[0], "replacement", backup, false)))
		require.True(t, ended(start(r.Nodes[0], "replacement", nil, false)), "the flag was lost")
		require.False(t, ended(start(r.Nodes[0], "replacement", nil, true)), "the flag was emptied")
		require.False(t, ended(other))
	})
}
