package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// markTimeout is how long a failing node waits for a stalled disk to store an exclusion.
const markTimeout = 5 * time.Second

// exclusionMark is the content of an exclusion's file. The file is in the Raft directory, so that
// it moves with the data that it judges: a recovery sets both aside, and the latest data replaces
// both.
type exclusionMark struct {
	Cluster ID     `json:"cluster"` // zero if the node had not learned the cluster id yet
	Reason  string `json:"reason"`
}

func (d *Dir) exclusionPath(kind replica.ExclusionKind) string {
	return filepath.Join(d.raft(), string(kind))
}

// StoreExclusion stores the replica.Exclusion in err, and returns the error with which the node
// must exit. It returns any other error unchanged.
func (d *Dir) StoreExclusion(err error) error {
	v, ok := errors.AsType[*replica.Exclusion](err)
	if !ok {
		return err
	}
	path := d.exclusionPath(v.Kind)
	if unstored := d.storeMark(path, exclusionMark{d.Identity().Cluster, v.Reason}); unstored != nil {
		return errors.Join(err, unstored)
	}
	return exclusionError(path, v.Reason)
}

// CheckExclusions returns an error if a stored exclusion keeps this node out of its cluster. A file
// that cannot be decoded counts too, because its name is enough to identify the exclusion.
func (d *Dir) CheckExclusions() error {
	for _, kind := range replica.ExclusionKinds {
		path := d.exclusionPath(kind)
		var mark exclusionMark
		found, err := readMark(path, &mark)
		switch own := d.Identity().Cluster; {
		case found && err != nil:
			return exclusionError(path, fmt.Sprintf("this node was marked as %s, and its log from that time has the details; %s", kind, replica.Replace))
		case err != nil:
			return err
		case found && (mark.Cluster == own || mark.Cluster == (ID{}) || own == (ID{})):
			return exclusionError(path, mark.Reason)
		}
	}
	return nil
}

// readMark decodes a file that prevents startup, and reports whether there is one. If found is
// true, an error means that its content is invalid.
func readMark(path string, mark any) (found bool, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("data directory: %w", err)
	}
	return true, json.Unmarshal(text, mark)
}

func exclusionError(path, reason string) error {
	return replica.Unrecoverable("%s. The node does not start while the file %s exists; "+
		"see docs/operations/runbook.md#a-node-is-excluded before you delete it", reason, path)
}

// UnstoredError reports that an exclusion is not on disk, so a restart would forget it.
type UnstoredError struct {
	Path string
	Err  error
	// Retry makes another attempt to store the exclusion.
	Retry func() error
}

func (e *UnstoredError) Error() string {
	return fmt.Sprintf("cannot store this finding in %s (%v); prevent this node from starting again", e.Path, e.Err)
}

// storeMark writes a file that prevents startup. It returns an *UnstoredError if that fails or
// takes longer than markTimeout.
func (d *Dir) storeMark(path string, mark any) error {
	write := func() error { return d.writeMark(path, mark) }
	done := make(chan error, 1)
	go func() { done <- write() }()
	err := os.ErrDeadlineExceeded
	select {
	case err = <-done:
	case <-time.After(markTimeout):
	}
	if err != nil {
		return &UnstoredError{path, err, write}
	}
	return nil
}

// writeMark writes a mark's file. If it cannot, it gives the lock file the mark's name as a second
// name, which needs neither a free block nor a free inode. Only the details are lost in that case.
func (d *Dir) writeMark(path string, mark any) error {
	err := writeJSON(path, mark)
	if err != nil && os.Link(filepath.Join(d.path, lockFile), path) == nil {
		return durable.SyncDir(filepath.Dir(path))
	}
	return err
}

// supersededFile marks a data directory whose cluster was replaced by a restore or a recovery. An
// operator can remove the mark by deleting the file.
const supersededFile = "superseded"

type supersededMark struct {
	Cluster   ID     `json:"cluster"`
	Successor ID     `json:"successor"`
	SeenAt    string `json:"seen_at_node"`
}

// Supersede marks the directory as superseded and returns the error with which the node must exit.
func (d *Dir) Supersede(successor ID, seenAt string) error {
	mark := supersededMark{d.Identity().Cluster, successor, seenAt}
	return errors.Join(d.supersededError(mark), d.storeMark(filepath.Join(d.path, supersededFile), mark))
}

// CheckSuperseded returns an error if the directory is marked as superseded. The mark does not
// apply to a cluster that was later recovered or restored into the same directory.
func (d *Dir) CheckSuperseded() error {
	path := filepath.Join(d.path, supersededFile)
	var mark supersededMark
	switch found, err := readMark(path, &mark); {
	case !found:
		return err
	case err != nil:
		return replica.Unrecoverable("this node's cluster was superseded, but the details in %s are unreadable (%w); "+
			"delete that file only if no restored or recovered cluster is in use", path, err)
	case mark.Cluster != d.Identity().Cluster:
		return nil
	}
	return d.supersededError(mark)
}

func (d *Dir) supersededError(mark supersededMark) error {
	return replica.Unrecoverable("this node's cluster %x was superseded by the restored or recovered cluster %x (seen at node %s). "+
		"Keep %s: it may hold writes that the new cluster lacks. To join the new cluster, start with --join and a new "+
		"data directory, then run kvclient member add. To return to the old cluster, stop every node of the new one "+
		"and delete the file %s", mark.Cluster, mark.Successor, mark.SeenAt, d.path, filepath.Join(d.path, supersededFile))
}
