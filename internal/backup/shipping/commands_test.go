package shipping

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestResumeSetsACopyAside(t *testing.T) {
	for name, write := range copies {
		t.Run(name, func(t *testing.T) {
			withBackup(t, func(t *testing.T, r *rig) {
				first, object, s := r.bases()[0], write(r), r.shippers[r.Leader()]
				r.awaitState(Conflict, r.Nodes...)
				_, err := s.TakeBase(t.Context())
				require.ErrorContains(t, err, "backup-resume")
				if name != "in the compacted log" { // where either of two objects may be the copy's
					require.Contains(t, r.names("notes/"), r.history().NoteName(history.Note{Kind: history.Disputed, Object: object}))
				}
				index := r.write("during the conflict")

				out, err := s.Resume(t.Context())
				require.NoError(t, err)
				require.GreaterOrEqual(t, out.BaseIndex, index)
				require.LessOrEqual(t, out.SetAside, 2)
				require.NotContains(t, r.names("base/", "log/"), object)
				require.Contains(t, r.names("aside/"), out.Directory+strings.TrimPrefix(object, r.history().Prefix()))
				require.Equal(t, first, r.bases()[0])
				r.awaitState(Current, r.Nodes...)
				r.awaitRestorable(r.write("value"), 2*time.Second)
				require.Empty(t, r.names("notes/"))
			})
		})
	}
}

func TestConflictOutlastsTheLogAndARestart(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		objects := []string{r.foreignSegment(r.write("value")), r.foreignSegment(r.write("value"))}
		r.ship(r.Nodes...)
		r.awaitState(Conflict, r.Nodes...)
		r.dropLog()
		r.reship(r.Nodes...)
		r.writeFor(15 * time.Second)
		r.awaitState(Conflict, r.Leader())
		require.Equal(t, objects, r.names("base/", "log/"))
		out, err := r.shippers[r.Leader()].Resume(t.Context())
		require.NoError(t, err)
		require.Equal(t, 2, out.SetAside)
		r.awaitState(Current, r.Nodes...)
	})
}

func TestDisputeStopsPruningButNotShipping(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		first := r.bases()[0]
		require.NoError(t, r.history().PutNote(t.Context(), history.Note{Kind: history.Disputed, Object: first.Name}))
		r.retention = 5 * time.Second
		r.reship(r.Nodes...)
		r.awaitRestorable(r.writeFor(30*time.Second), 2*time.Second)
		time.Sleep(disputeDelay)
		s := r.shippers[r.Leader()]
		require.True(t, s.Status().Contested)
		require.Equal(t, 3, r.count(Conflict), "a restore asks which history is meant")
		require.Equal(t, first, r.bases()[0])
		out, err := s.Resume(t.Context())
		require.NoError(t, err)
		require.Zero(t, out.SetAside)
		require.False(t, s.Status().Contested)
		r.within(time.Minute, "the first base is pruned", func() bool { return r.bases()[0] != first })
	})
}

func TestLongChainIsListedLessOftenButStillChecked(t *testing.T) {
	slow.Lengthy(t)
	withCluster(t, func(t *testing.T, r *rig) {
		m, h := r.Leader(), r.history()
		r.write("value")
		base, err := h.PutBase(t.Context(), m.View(), time.Now(), strings.NewReader("state"))
		require.NoError(t, err)
		for index := base.Index + 1; index <= base.Index+2*pageSegments; index++ {
			r.write("value")
			e, err := m.Committed(index)
			require.NoError(t, err)
			_, err = h.PutSegment(t.Context(), []raft.Log{e}, nil)
			require.NoError(t, err)
		}
		s := newSurveyor(New(Config{Store: r.store, Retention: r.retention, Log: slog.New(slog.DiscardHandler)}), m.Replica, h)
		require.NoError(t, s.survey(t.Context(), false))
		require.NoError(t, r.store.Delete(t.Context(), r.names("log/")[10]))
		for _, want := range []State{Current, Broken, Broken} {
			time.Sleep(surveyInterval)
			require.NoError(t, s.survey(t.Context(), false))
			require.Equal(t, want, s.Status().State)
		}
	})
}
