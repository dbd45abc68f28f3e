package replica

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

// stateWith returns a state with records for nodes n1, n2 and so on, at the given feature levels.
func stateWith(t *testing.T, levels ...uint64) *fsm.State {
	s := fsm.New()
	e := &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}}}}
	for i, level := range levels {
		e.Items = append(e.Items, fsm.Item{Kind: fsm.ItemNode, Node: fsm.Node{ID: "n" + string(rune('1'+i)), FeatureLevel: level}})
	}
	_, err := s.Apply(1, 1, e.Encode(nil))
	require.NoError(t, err)
	return s
}

func TestFeatureLevelIsUpgradedWhenAllMembersSupportIt(t *testing.T) {
	const old, silent = 1, 0
	for _, c := range []struct {
		name              string
		records, reported []uint64 // feature levels recorded in the state, and feature levels returned by a query
		queries           int
		level             uint64
	}{
		{"all new", []uint64{2, 2, 2}, []uint64{2, 2, 2}, 3, 2},
		{"one old record, so no member is queried", []uint64{2, 2, old}, []uint64{2, 2, old}, 0, 0},
		{"one without a record", []uint64{2, 2}, []uint64{2, 2, 2}, 0, 0},
		{"a record is stale", []uint64{2, 2, 2}, []uint64{2, 2, old}, 3, 0},
		{"one does not respond", []uint64{2, 2, 2}, []uint64{2, silent, 2}, 3, 0},
		{"newer members are limited to this node's level", []uint64{2, 3, 4}, []uint64{2, 3, 4}, 3, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			queried := make(chan string, 10)
			r := &levelUpgrader{log: slog.New(slog.DiscardHandler), members: func() (conf raft.Configuration) {
				for _, id := range []raft.ServerID{"n1", "n2", "n3"} {
					conf.Servers = append(conf.Servers, raft.Server{ID: id, Suffrage: raft.Nonvoter})
				}
				return conf
			}, queryLevel: func(_ context.Context, s raft.Server) (uint64, error) {
				queried <- string(s.ID)
				if level := c.reported[s.ID[1]-'1']; level != silent {
					return level, nil
				}
				return 0, errors.New("no answer")
			}}
			require.Equal(t, c.level, r.due(t.Context(), stateWith(t, c.records...)))
			require.Len(t, queried, c.queries)
		})
	}
}

// The node must mark its data directory and block older nodes before the upgrade entry reaches the
// log.
func TestFeatureLevelIsPreparedBeforeUpgradeEntryIsStored(t *testing.T) {
	store := raft.NewInmemStore()
	var ready []uint64
	errUnsupported := errors.New("not this one")
	l := hookedLog{store, &Directories{}, func(level uint64) error {
		last, err := store.LastIndex()
		require.NoError(t, err)
		require.Equal(t, uint64(1), last)
		if level == 3 {
			return errUnsupported
		}
		ready = append(ready, level)
		return nil
	}}
	entry := func(index, levelChange uint64) *raft.Log {
		return &raft.Log{Index: index, Data: (&fsm.Entry{NewLevel: levelChange}).Encode(nil)}
	}
	require.NoError(t, l.StoreLog(entry(1, 0)))
	require.ErrorIs(t, l.StoreLogs([]*raft.Log{entry(2, 0), entry(3, 3)}), errUnsupported)
	require.NoError(t, l.StoreLogs([]*raft.Log{entry(2, 0), entry(3, 2)}))
	require.Equal(t, []uint64{2}, ready)
}
