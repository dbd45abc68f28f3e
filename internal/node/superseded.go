package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/durable"
	"github.com/kvonce/kvonce/internal/replica"
)

// supersededFile marks a data directory whose cluster was replaced by a restore or a recovery.
// An operator undoes that by deleting the file.
const supersededFile = "superseded"

type supersededMark struct {
	Cluster   hexID  `json:"cluster"`
	Successor hexID  `json:"successor"`
	SeenAt    string `json:"seen_at_node"`
}

// supersede stores the mark and returns the error with which the node must exit.
func (f *folder) supersede(successor hexID, seenAt string) error {
	mark := supersededMark{f.identity().Cluster, successor, seenAt}
	text, err := json.Marshal(mark)
	if err == nil {
		err = durable.WriteFile(filepath.Join(f.dir, supersededFile), append(text, '\n'))
	}
	return errors.Join(f.supersededError(mark), err)
}

// checkSuperseded returns an error if the directory is marked. A mark does not apply to a cluster
// that was recovered or restored into the same directory later.
func (f *folder) checkSuperseded() error {
	path := filepath.Join(f.dir, supersededFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	var mark supersededMark
	if err := json.Unmarshal(text, &mark); err != nil {
		return replica.Unfit("%s is corrupt (%w); delete it only if no restored or recovered cluster is in use", path, err)
	}
	if mark.Cluster != f.identity().Cluster {
		return nil
	}
	return f.supersededError(mark)
}

func (f *folder) supersededError(mark supersededMark) error {
	return replica.Unfit("this node's cluster %x was superseded by the restored or recovered cluster %x (seen at node %s). "+
		"Keep %s: it may hold writes that the new cluster lacks. To join the new cluster, start with --join and a new "+
		"data directory, then run kvclient member add. To return to the old cluster, stop every node of the new one "+
		"and delete the file %s", mark.Cluster, mark.Successor, mark.SeenAt, f.dir, filepath.Join(f.dir, supersededFile))
}
