//go:build linux

package fault

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// GenerationEvent is what a node logs when it changes the generations of its archive.
type GenerationEvent string

// The events in the life of a generation.
const (
	Sealed    GenerationEvent = "archive generation sealed"
	Rewritten GenerationEvent = "archive generation rewritten"
	Dropped   GenerationEvent = "archive generation dropped"
	Received  GenerationEvent = "archive generation received"
)

// These fault points need tiny generations. The names match those in internal/sys/faultpoint.
const (
	DuringSeal   = "archive.seal"
	AfterCatalog = "archive.catalog"
)

const (
	// missedGenerations ensures that more files follow the first copied generation, even though the
	// last of them may not be worth copying.
	missedGenerations = 4
	// fileHold is how long a slow copy pauses after each file.
	fileHold = 300 * time.Millisecond
	// copyAttempts is how often a fault tries to cause the copy that it interrupts.
	copyAttempts = 3
)

// errNoCopy is no misbehaviour. The leader sends rows instead of a generation that it has merged
// with others that the follower already has.
var errNoCopy = errors.New("the follower caught up without being seen to copy a generation")

func (g GenerationEvent) count(n *cluster.Node) int {
	log, _ := os.ReadFile(n.LogPath()) // a node without a log has done nothing
	return bytes.Count(log, []byte(g))
}

// whileSealing waits for as long as a node seals generations. Its other work on them can wait for
// that.
func whileSealing(ctx context.Context, n *cluster.Node, goal string, try func(context.Context) error) error {
	return whileProgressing(ctx, goal, func() int { return Sealed.count(n) }, try)
}

func (g GenerationEvent) awaitCount(ctx context.Context, n *cluster.Node, want int) error {
	return whileSealing(ctx, n, fmt.Sprintf("see %q on %s", g, n.ID()), func(ctx context.Context) error {
		if got := g.count(n); got < want {
			if g == Rewritten || g == Dropped { // Records stay while a kept snapshot needs them.
				_ = n.Snapshot(ctx)
			}
			return fmt.Errorf("it was logged %d times, not %d", got, want)
		}
		return nil
	})
}

// AwaitGenerations waits until every member has logged each of the events during this run.
func (e *Env) AwaitGenerations(ctx context.Context, events ...GenerationEvent) error {
	for _, n := range e.Members() {
		for _, event := range events {
			if err := event.awaitCount(ctx, n, 1); err != nil {
				return err
			}
		}
	}
	return nil
}

var sealedSize = regexp.MustCompile(string(Sealed) + `.* bytes=(\d+)`)

// sealedBytes returns the total size of the generations that a node has sealed.
func sealedBytes(n *cluster.Node) (total int) {
	log, _ := os.ReadFile(n.LogPath()) // a node without a log has done nothing
	for _, match := range sealedSize.FindAllSubmatch(log, -1) {
		size, _ := strconv.Atoi(string(match[1])) // the pattern matches only digits
		total += size
	}
	return total
}

// AwaitSealedBytes waits until every member has sealed at least size bytes during this run.
func (e *Env) AwaitSealedBytes(ctx context.Context, size int) error {
	for _, n := range e.Members() {
		err := whileSealing(ctx, n, "seal the generations", func(context.Context) error {
			if got := sealedBytes(n); got < size {
				return fmt.Errorf("%s has sealed %d bytes, not %d", n.ID(), got, size)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitCrash is the trigger for fault points that traffic reaches only once a generation is full.
func awaitCrash(ctx context.Context, e *Env, n *cluster.Node, arm func() error) error {
	if err := arm(); err != nil {
		return err
	}
	return Eventually(ctx, "reach the fault point", func(ctx context.Context) error { return confirmExited(ctx, e, n) })
}

// startSlowCopy restarts a stopped follower once it needs several sealed generations, and makes it
// pause after each file. The caller must remove the node's point file. The workload needs messages
// that do not expire, because the leader copies no generation that has expired before it is sealed.
func startSlowCopy(ctx context.Context, e *Env, n *cluster.Node) error {
	return inTurn(ctx, e, n, awaitMissedGenerations, compactPastStopped, pauseTransfers(fileHold), start)
}

// awaitMissedGenerations waits until every possible leader has sealed generations that a stopped node
// lacks. Sealing lags on a slow disk, so the next few to be sealed may hold only what that node has.
func awaitMissedGenerations(ctx context.Context, e *Env, stopped *cluster.Node) error {
	want := map[*cluster.Node]int{}
	for _, n := range e.Members() {
		if n != stopped {
			want[n] = unsealedGenerations(n) + Sealed.count(n) + missedGenerations
		}
	}
	for n, count := range want {
		if err := Sealed.awaitCount(ctx, n, count); err != nil {
			return err
		}
	}
	return nil
}

func unsealedGenerations(n *cluster.Node) int {
	sealed := n.Glob(cluster.ArchiveGenerations + "/" + Seals)
	return max(len(n.Glob(cluster.ArchiveGenerations))-len(sealed), 0)
}

// CauseCopy repeats an attempt to interrupt the copy of a generation if the follower needed no
// copy.
func CauseCopy(attempt func() error) error {
	err := errNoCopy
	for i := 0; i < copyAttempts && errors.Is(err, errNoCopy); i++ {
		err = attempt()
	}
	return err
}

// HoldCopy is like HoldTransfer, but calls the interrupt function once the follower has added a
// copied generation to its archive, and before it has the snapshot. Call it within CauseCopy.
func (e *Env) HoldCopy(ctx context.Context, n *cluster.Node, interrupt func() error) error {
	before := Received.count(n)
	if err := startSlowCopy(ctx, e, n); err != nil {
		return err
	}
	err := awaitCopy(ctx, n, func() bool { return Received.count(n) > before })
	if err == nil {
		err = errors.Join(pauseTransfers(transferHold)(ctx, e, n), interrupt())
	}
	return errors.Join(err, os.Remove(n.PointFile()))
}

// PowerCutDuringCopy cuts a follower's power while it has only some files of a sealed generation.
func PowerCutDuringCopy() Fault {
	return thenPowerCut(Fault{
		Name: "power-cut-copy", Stops: true, Choose: Follower, Heal: each(startAndCompleteCopy),
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			err := CauseCopy(func() error { return inTurn(ctx, e, n, kill, startSlowCopy, awaitPartialCopy, kill) })
			return errors.Join(err, os.RemoveAll(n.PointFile()))
		}),
		Confirm: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if !hasPartialCopy(n) {
				return errors.New("the copy ended before the node was killed")
			}
			return confirmExited(ctx, e, n)
		}),
	})
}

func startAndCompleteCopy(ctx context.Context, e *Env, n *cluster.Node) error {
	// The wait has its own timeout, which on simulated disks is longer than that of a heal.
	if err := startAndCatchUp(context.WithoutCancel(ctx), e, n); err != nil {
		return err
	}
	if Received.count(n) == 0 {
		return misbehaviour("%s became ready without receiving a generation", n.ID())
	}
	return nil
}

func hasPartialCopy(n *cluster.Node) bool {
	return len(n.Glob(cluster.ArchiveIncoming+"/*/"+Tables)) > 0
}

func awaitPartialCopy(ctx context.Context, _ *Env, n *cluster.Node) error {
	return awaitCopy(ctx, n, func() bool { return hasPartialCopy(n) })
}

// awaitCopy waits until files have arrived at a restarted follower, or it no longer needs any.
func awaitCopy(ctx context.Context, n *cluster.Node, arrived func() bool) (result error) {
	files := func() int { return len(n.Glob(cluster.ArchiveIncoming + "/*/*")) }
	err := whileProgressing(ctx, "copy a generation to "+n.ID(), files, func(ctx context.Context) error {
		if arrived() {
			return nil
		}
		if s, err := n.Status(ctx); err != nil || !s.GetReady() {
			return errors.Join(errors.New("no generation has arrived, and the node is not ready"), err)
		}
		result = errNoCopy
		return nil
	})
	return errors.Join(result, err)
}
