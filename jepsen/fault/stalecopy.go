//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// OlderCopy replaces a node's data with a slightly older copy, as when an operator restores a
// machine from an image. The node has acknowledged entries that the copy lacks, so it must refuse
// to rejoin (exit code 10). Healing restores the node's current data.
func OlderCopy(who chooser) Fault {
	return Fault{
		Name: "older-copy", Stops: true, Choose: who,
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			raft, copied := filepath.Join(n.DataDir(), "raft"), filepath.Join(n.Dir(), "older")
			if err := errors.Join(kill(ctx, e, n), os.RemoveAll(copied)); err != nil {
				return err
			}
			if err := errors.Join(os.CopyFS(copied, os.DirFS(raft)), startAndCatchUp(ctx, e, n)); err != nil {
				return err
			}
			workload.Sleep(ctx, time.Second) // Let the node acknowledge more entries.
			if err := errors.Join(kill(ctx, e, n), os.Rename(raft, savedDataDir(n)), os.CopyFS(raft, os.DirFS(copied))); err != nil {
				return err
			}
			return start(ctx, e, n)
		}),
		Confirm: each(func(_ context.Context, _ *Env, n *cluster.Node) error {
			if exit, ended := n.Exit(); !ended {
				return fmt.Errorf("%s is still running", n.ID())
			} else if exit.Code != 10 {
				return misbehaviour("%s has an outdated copy of its data and exited with %v", n.ID(), exit)
			}
			return nil
		}),
		Heal: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if _, err := os.Stat(savedDataDir(n)); err != nil {
				return start(ctx, e, n) // the node's data was not replaced
			}
			var violation error
			if !refusesToStart(ctx, n) {
				violation = errors.Join(misbehaviour("%s rejoined with an outdated copy of its data", n.ID()), kill(ctx, e, n))
			}
			e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: "rejected an outdated copy of its data"})
			raft := filepath.Join(n.DataDir(), "raft")
			return errors.Join(violation, os.RemoveAll(raft), os.Rename(savedDataDir(n), raft), syncDir(n.DataDir()), start(ctx, e, n))
		}),
	}
}

// refusesToStart waits for a node to exit, and reports whether the node exited without becoming
// ready. On a busy machine, the node can take a while to read its log.
func refusesToStart(ctx context.Context, n *cluster.Node) bool {
	return Until(ctx, healTimeout, func(ctx context.Context) error {
		if _, ended := n.Exit(); ended {
			return nil
		}
		if s, err := n.Status(ctx); err != nil || !s.GetReady() {
			return fmt.Errorf("%s neither became ready nor exited: %w", n.ID(), err)
		}
		return misbehaviour("%s is serving requests", n.ID())
	}) == nil
}

// savedDataDir returns the directory in which a node's current data is kept while the node uses an
// older copy.
func savedDataDir(n *cluster.Node) string { return filepath.Join(n.DataDir(), "newest") }

// syncDir fsyncs a directory, so that renames in it survive a power cut.
func syncDir(name string) error {
	d, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
