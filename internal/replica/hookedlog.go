package replica

import (
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// hookedLog is a log store that runs two hooks before it stores entries: it prepares the node for
// any new feature level, and it updates the directory pins.
type hookedLog struct {
	raft.LogStore
	directories  *Directories
	prepareLevel func(level uint64) error
}

// StoreLog implements raft.LogStore.
func (l hookedLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore.
func (l hookedLog) StoreLogs(logs []*raft.Log) error {
	for _, e := range logs {
		if e.Type != raft.LogCommand {
			continue
		}
		if level := fsm.NewLevelOf(e.Data); level > 0 {
			if err := l.prepareLevel(level); err != nil {
				return err
			}
		}
	}
	for _, e := range logs {
		l.directories.stored(e)
	}
	return l.LogStore.StoreLogs(logs)
}
