package replica

import "github.com/hashicorp/raft"

// copiedLog passes copies of the entries to the cache that it wraps. Raft's own entries are
// embedded in futures, so caching them would also keep the state machine's responses in memory.
type copiedLog struct{ raft.LogStore }

// StoreLog implements raft.LogStore.
func (l copiedLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore.
func (l copiedLog) StoreLogs(logs []*raft.Log) error {
	copies := make([]*raft.Log, len(logs))
	for i, e := range logs {
		entryCopy := *e
		copies[i] = &entryCopy
	}
	return l.LogStore.StoreLogs(copies)
}
