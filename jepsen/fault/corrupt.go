//go:build linux

package fault

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
)

// flips is the number of bits to invert. longestTail is the maximum number of bytes to truncate.
const (
	flips       = 8
	longestTail = 8192
)

// FlipBits inverts bits in a file of a stopped node.
func FlipBits(who chooser) Fault { return damage("bit-flips", who, anyFile, flip) }

// FlipDescriptions inverts bits in the metadata (meta.json) of each stopped node's newest snapshot.
func FlipDescriptions(who chooser) Fault {
	return damage("snapshot-descriptions", who, func(_ *Env, files []File) File { return files[len(files)-1] }, flip)
}

func flip(e *Env, b []byte, parts []Part) []byte {
	for range flips {
		p := parts[e.Random.IntN(len(parts))]
		b[p.From+e.Random.IntN(p.To-p.From)] ^= 1 << e.Random.IntN(8)
	}
	return b
}

// TruncateTail truncates a file of a stopped node.
func TruncateTail(who chooser) Fault {
	return damage("truncated-tail", who, anyFile, func(e *Env, b []byte, parts []Part) []byte {
		end := slices.MaxFunc(parts, func(a, b Part) int { return a.To - b.To }).To
		return b[:end-1-e.Random.IntN(min(end, longestTail))]
	})
}

func anyFile(e *Env, files []File) File { return files[e.Random.IntN(len(files))] }

// damage returns a fault that stops nodes, corrupts a file that each node reads at startup (its log
// or newest snapshot), and restarts them. A node must either refuse to start (exit code 10) or,
// since not every byte is significant, behave correctly. A node that refused to start has not
// participated in the cluster, so healing can safely restore its original file.
func damage(name string, who chooser, pick func(*Env, []File) File, corrupt func(e *Env, contents []byte, parts []Part) []byte) Fault {
	originals := map[*cluster.Node]savedFile{}
	return Fault{
		Name: name, Stops: true, Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			clear(originals)
			err := each(snapshot)(ctx, e, nodes)
			if err = errors.Join(err, each(kill)(ctx, e, nodes)); err != nil {
				return err
			}
			for _, n := range nodes {
				files, err := ReadOnStart(n.DataDir())
				if err != nil {
					return err
				}
				chosen := pick(e, files)
				contents, err := os.ReadFile(chosen.Name)
				if err != nil {
					return err
				}
				originals[n] = savedFile{chosen.Name, contents}
				if err := write(chosen.Name, corrupt(e, bytes.Clone(contents), chosen.Parts)); err != nil {
					return err
				}
			}
			return each(start)(ctx, e, nodes)
		},
		Confirm: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			return refusesOrServes(ctx, e, n, originals[n].name)
		}),
		Heal: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			file, known := originals[n]
			if exit, ended := n.Exit(); !ended || exit.Code != 10 || !known {
				return nil
			}
			e.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: "rejected its corrupt " + filepath.Base(file.name)})
			// Damage at the end of the log looks like a rollback, and the node stores that verdict.
			verdict := filepath.Join(n.DataDir(), "raft", "rolled-back")
			return errors.Join(write(file.name, file.contents), os.RemoveAll(verdict), start(ctx, e, n))
		}),
	}
}

// savedFile is a copy of a file, taken before the file was corrupted.
type savedFile struct {
	name     string
	contents []byte
}

// refusesOrServes confirms that a node has read its corrupt file: it has either exited with code 10
// or become ready.
func refusesOrServes(ctx context.Context, e *Env, n *cluster.Node, file string) error {
	if exit, ended := n.Exit(); ended && exit.Code != 10 {
		return misbehaviour("%s has a corrupt %s and exited with %v", n.ID(), filepath.Base(file), exit)
	} else if ended {
		return nil
	}
	if s, err := n.Status(ctx); err != nil || !s.GetReady() {
		return fmt.Errorf("%s neither became ready nor exited: %w", n.ID(), err)
	}
	e.Recorder.Event(history.Event{Type: history.Note, Node: n.ID(), Text: "is serving although " + filepath.Base(file) + " is corrupt"})
	return nil
}

// write replaces the contents of a file and fsyncs it.
func write(name string, contents []byte) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	_, err = f.Write(contents)
	return errors.Join(err, f.Sync(), f.Close())
}
