package replica

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

func TestDirectoryPinsFollowLogAndSnapshots(t *testing.T) {
	record := func(index uint64, id string, directory byte) *raft.Log {
		genesis := fsm.Item{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}}
		node := fsm.Item{Kind: fsm.ItemNode, Node: fsm.Node{ID: id, DirectoryID: fsm.ID{directory}}}
		return &raft.Log{Index: index, Data: (&fsm.Entry{Items: []fsm.Item{genesis, node}}).Encode(nil)}
	}
	d := &Directories{}
	pins := func() (list []byte) {
		for _, id := range []string{"a", "b", "c"} {
			directory, _ := d.Of(id)
			list = append(list, directory[0])
		}
		return list
	}
	var rechecked []byte
	d.Changed = func() { rechecked = pins() }
	disk := raft.NewInmemStore()
	require.NoError(t, disk.StoreLogs([]*raft.Log{record(1, "a", 1), record(2, "a", 2)}))
	require.NoError(t, d.load(fsm.New(), disk, 0, 2))
	require.Equal(t, []byte{1, 0, 0}, pins(), "the first record wins")

	log := hookedLog{LogStore: disk, directories: d}
	require.NoError(t, log.StoreLogs([]*raft.Log{record(3, "b", 3), record(4, "c", 4)}))
	require.Equal(t, []byte{1, 3, 4}, rechecked, "open connections are checked against the new pins")
	require.NoError(t, log.StoreLog(record(3, "b", 5)))
	require.Equal(t, []byte{1, 5, 0}, pins(), "overwritten records pin nothing")

	snapshot := fsm.New()
	_, err := snapshot.Apply(2, 1, record(2, "c", 6).Data)
	require.NoError(t, err)
	d.restored(snapshot)
	require.Equal(t, []byte{0, 5, 6}, rechecked, "a snapshot replaces the part of the log that it covers")
}
