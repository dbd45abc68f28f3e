package shipping

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// names returns the names of the objects in some of the cluster's directories.
func (r *rig) names(directories ...string) (names []string) {
	for _, o := range r.store.Objects() {
		if slices.ContainsFunc(directories, func(d string) bool { return strings.HasPrefix(o.Name, r.history().Prefix()+d) }) {
			names = append(names, o.Name)
		}
	}
	return names
}

// reship restarts shippers with the rig's present settings.
func (r *rig) reship(nodes ...*memcluster.Node) {
	for _, m := range nodes {
		r.stops[m]()
		r.ship(m)
	}
}

func (r *rig) count(state State) (n int) {
	for _, s := range r.shippers {
		if s.Status().State == state {
			n++
		}
	}
	return n
}

func foreignEntry() []byte {
	entry := fsm.Entry{Wall: uint64(time.Now().UnixMilli()) + 7}
	return entry.Encode(nil)
}

// foreignSegment stores what a copy of the cluster with the same term would.
func (r *rig) foreignSegment(index uint64) string {
	s, err := r.history().PutSegment(r.t.Context(), []raft.Log{{Index: index, Term: r.Leader().View().Term(), Data: foreignEntry()}}, nil)
	require.NoError(r.t, err)
	return s.Name
}

// copies holds the ways in which a copy writes to the store. Each returns one of its objects.
var copies = map[string]func(*rig) string{
	"ahead of an idle cluster": func(r *rig) string { return r.foreignSegment(r.Leader().View().Index() + 1000) },
	"behind": func(r *rig) string {
		index := r.write("value")
		r.writeFor(25 * time.Second)
		return r.foreignSegment(index)
	},
	"in the compacted log": func(r *rig) string {
		r.awaitRestorable(r.writeFor(3*time.Second), 2*time.Second)
		index := r.stored().log.reach
		r.writeFor(40 * time.Second)
		r.SnapshotAll(r.Leader())
		require.Greater(r.t, firstOnDisk(r.Leader().Replica), index)
		return r.foreignSegment(index)
	},
	"only a base": func(r *rig) string {
		state := r.Leader().View().Copy()
		r.writeFor(2 * time.Second)
		_, err := state.Apply(state.Index()+1, state.Term(), foreignEntry())
		require.NoError(r.t, err)
		base, err := r.history().PutBase(r.t.Context(), state, time.Now(), strings.NewReader("state"))
		require.NoError(r.t, err)
		return base.Name
	},
}

func TestEveryWriterReportsACopyWithinAMinute(t *testing.T) {
	slow.Lengthy(t)
	for name, write := range copies {
		t.Run(name, func(t *testing.T) {
			withBackup(t, func(t *testing.T, r *rig) {
				write(r)
				r.within(time.Minute, "all report the conflict", func() bool { return r.count(Conflict) == 3 })
				before := r.names("base/", "log/")
				r.retention = time.Second
				r.reship(r.Nodes...)
				r.writeFor(15 * time.Second)
				time.Sleep(disputeDelay)
				require.Equal(t, before, r.names("base/", "log/"))
			})
		})
	}
}

func TestDeposedLeaderReportsNeitherAConflictNorACurrentBackup(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		old := r.Leader()
		r.Isolate(old)
		r.Leader(r.Others(old)...)
		for range 80 {
			r.write("value")
			time.Sleep(time.Second)
			require.Zero(t, r.count(Conflict))
		}
		require.NotEqual(t, Current, r.shippers[old].Status().State)
		require.NoError(t, r.shippers[old].Status().Err)
		r.Heal(old)
		r.awaitState(Current, r.Nodes...)
		require.Len(t, r.bases(), 1)
	})
}

func TestHungStoreEndsCurrent(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(anyCall, hang)
		time.Sleep(time.Minute + time.Second)
		require.Zero(t, r.count(Current))
		r.store.SetHook(nil)
		r.awaitState(Current, r.Nodes...)
	})
}

func TestDamageThatAListingShowsStartsABase(t *testing.T) {
	slow.Lengthy(t)
	targets := map[string]func(*rig) string{
		"segment":  func(r *rig) string { log := r.names("log/"); return log[len(log)/2] },
		"base":     func(r *rig) string { return r.names("base/")[0] },
		"manifest": func(r *rig) string { return r.names("base/")[1] },
	}
	for name, target := range targets {
		for _, how := range []string{"deleted", "emptied"} {
			t.Run(how+" "+name, func(t *testing.T) {
				withBackup(t, func(t *testing.T, r *rig) {
					index := r.writeFor(8 * time.Second)
					time.Sleep(80 * time.Second)
					r.intercept(baseUpload, func(context.Context) error { return errors.New("no bases yet") })
					if how == "deleted" {
						require.NoError(t, r.store.Delete(t.Context(), target(r)))
					} else {
						require.NoError(t, r.store.Put(t.Context(), target(r), strings.NewReader("")))
					}
					r.within(time.Minute, "all report the damage", func() bool { return r.count(Broken) == 3 })
					r.store.SetHook(nil)
					r.awaitState(Current, r.Nodes...)
					require.GreaterOrEqual(t, r.shippers[r.Leader()].Status().BaseIndex, index)
				})
			})
		}
	}
}

func TestRefusedMarkerDoesNotPreventABase(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		r.intercept(func(c storetest.Call) bool { return strings.Contains(c.Name, "/running/") },
			func(context.Context) error { return objectstore.ErrDenied })
		r.ship(r.Nodes...)
		r.awaitState(Current, r.Nodes...)
	})
}

func TestNodeThatMayNotReadObjectsStillShips(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.intercept(func(c storetest.Call) bool { return c.Op == storetest.Get },
			func(context.Context) error { return objectstore.ErrDenied })
		r.reship(r.Nodes...)
		r.awaitRestorable(r.writeFor(20*time.Second), 2*time.Second)
		require.Len(t, r.bases(), 1)
	})
}

func (r *rig) useNewKey() *age.X25519Identity {
	key, err := age.GenerateX25519Identity()
	require.NoError(r.t, err)
	r.recipients = []age.Recipient{key.Recipient()}
	return key
}

// requireEncryptedFor reads the newest base and the segments after it.
func (r *rig) requireEncryptedFor(key age.Identity) {
	ctx, h, bases := r.t.Context(), r.history(), r.bases()
	base := bases[len(bases)-1]
	require.True(r.t, base.Encrypted)
	m, err := h.Manifest(ctx, base)
	require.NoError(r.t, err)
	require.NoError(r.t, h.ReadBase(ctx, base, m, history.Keys{key}, func(io.Reader) error { return nil }))
	for s, err := range h.Segments(ctx, base.Index) {
		require.NoError(r.t, err)
		require.True(r.t, s.Encrypted)
		_, err = h.FetchSegment(ctx, s, history.Keys{key})
		require.NoError(r.t, err)
	}
}

func TestNewKeyStartsOneBaseOnceAllMembersHaveIt(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		for bases := 1; bases <= 2; bases++ { // A key is added, and then changed.
			key, followers := r.useNewKey(), r.Others(r.Leader())
			r.reship(followers...)
			r.writeFor(30 * time.Second)
			require.Len(t, r.bases(), bases)
			status := r.shippers[followers[0]].Status()
			require.NotEqual(t, Current, status.State)
			require.Equal(t, bases == 2, status.Encrypted)
			r.reship(r.Leader())
			r.writeFor(30 * time.Second)
			require.Equal(t, 3, r.count(Current))
			require.Len(t, r.bases(), bases+1)
			r.requireEncryptedFor(key)
		}
	})
}

func TestKeyThatWasUsedBrieflyStartsABase(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		key := r.useNewKey()
		r.ship(r.Nodes...)
		r.awaitState(Current, r.Nodes...)
		r.useNewKey()
		r.reship(r.Leader())
		r.awaitRestorable(r.write("value"), 2*time.Second)
		r.recipients = []age.Recipient{key.Recipient()}
		r.reship(r.Nodes...)
		r.awaitState(Current, r.Nodes...)
		r.requireEncryptedFor(key)
	})
}

func TestFollowerReportsItsLagIfTheLeaderDoesNotShip(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		follower := r.Others(r.Leader())[0]
		r.ship(follower)
		r.awaitRestorable(r.writeFor(12*time.Second), time.Minute)
		r.write("value")
		time.Sleep(5 * time.Second)
		require.Greater(t, r.shippers[follower].Status().Lag, 4*time.Second)
	})
}

func TestPruningUsesTheLongestRetention(t *testing.T) {
	slow.Lengthy(t)
	withBackup(t, func(t *testing.T, r *rig) {
		for range 3 {
			r.writeFor(6 * time.Second)
			_, err := r.history().PutBase(t.Context(), r.Leader().View(), time.Now(), strings.NewReader("state"))
			require.NoError(t, err)
		}
		before := r.bases()
		r.retention = 5 * time.Second
		r.reship(r.Nodes[0])
		r.writeFor(20 * time.Second)
		time.Sleep(disputeDelay)
		require.Equal(t, before, r.bases())
		require.WithinDuration(t, before[0].Time, r.shippers[r.Nodes[0]].Status().Oldest, 5*time.Second)
		r.reship(r.Nodes...)
		r.within(5*time.Minute, "the first base is pruned", func() bool { return r.bases()[0] != before[0] })
	})
}
