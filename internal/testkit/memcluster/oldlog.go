package memcluster

import (
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

// WithOldLog makes each node start from the log of an older release, which has reached the given
// feature level and then put a key with the value "old". Pass the result to New or Run.
func WithOldLog(level uint64, key string) func(*Node) {
	genesis := fsm.Genesis{ClusterName: "test", ClusterID: fsm.ID{1}, Settings: fsm.DefaultSettings()}
	op := fsm.Op{Kind: fsm.Put, Key: []byte(key), Value: []byte("old")}
	put := fsm.Command{Kind: fsm.Put, Op: op}
	entries := []fsm.Entry{{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}}}
	if level > 1 {
		entries = append(entries, fsm.Entry{NewLevel: level})
	}
	entries = append(entries, fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: put.Encode()}}})
	return func(m *Node) { m.oldLog = entries }
}

// storeOldLog appends a node's old entries to its initial configuration, which is entry 1 of term 1.
func (c *Cluster) storeOldLog(m *Node) {
	for i, entry := range m.oldLog {
		require.NoError(c.t, m.Disk.StoreLog(&raft.Log{Index: uint64(i + 2), Term: 1, Data: entry.Encode(nil)}))
	}
}
