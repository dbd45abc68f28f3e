package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// WorkerPrefix starts the names of the keys, locks and consumers of Keepers and Orphans.
	WorkerPrefix = "worker/"
	// A holder of idleLock only does work outside the cluster. A holder of journalLock makes
	// labeled writes, and a holder of inboxLock handles messages. Each increments the key named
	// like its lock.
	idleLock, journalLock, inboxLock = WorkerPrefix + "idle", WorkerPrefix + "journal", WorkerPrefix + "inbox"

	// keeperTTL lets a holder survive a paused leader, so that one grant meets several actions.
	keeperTTL  = 8 * time.Second
	contenders = 2
	// A keeper crashes after one in crashOneIn increments, before it has noted the result.
	crashOneIn = 25
)

// Keepers is a workload in which clients hold locks for as long as they can, like elected leaders.
// Call Run, then Finish.
type Keepers struct {
	Recorder *Recorder
	Seed     uint64
	Open     Opener
	// Operator forces releases and reads the counters.
	Operator *client.Client
	// Dir is the directory for the journals.
	Dir string
}

// keeper is one contender for a lock. It repeats an increment, across locks and restarts, until it
// has noted the result.
type keeper struct {
	*Keepers
	process, lock string
	random        *rand.Rand
	pending       *history.Operation
}

// Run runs the workload until ctx is done.
func (k *Keepers) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for i, lock := range slices.Repeat([]string{idleLock, journalLock, inboxLock}, contenders) {
		c := &keeper{Keepers: k, process: fmt.Sprint("keeper", i), lock: lock, random: rand.New(rand.NewPCG(k.Seed, uint64(50+i)))}
		wg.Go(func() {
			for ; ctx.Err() == nil; Sleep(ctx, holdPause) {
				c.live(ctx)
			}
			if c.pending != nil {
				k.Recorder.Operation(*c.pending)
			}
		})
	}
	wg.Wait()
}

// live simulates one process, which exits when it loses its lock or crashes.
func (k *keeper) live(ctx context.Context) {
	options := []client.Option{client.WithName(k.process)}
	if k.lock == journalLock {
		options = append(options, client.WithJournal(filepath.Join(k.Dir, k.process+".journal")))
	}
	c, err := k.Open(ctx, options...)
	if err != nil {
		return
	}
	defer closeWithin(c, time.Second)
	op := history.Operation{ID: k.Recorder.NextID(), Process: k.process, Kind: history.Tenure, Key: k.lock,
		Outcome: history.Applied, Start: k.Recorder.Now()}
	lock, err := c.Lock(ctx, k.lock, client.LockTTL(keeperTTL))
	if err != nil {
		return
	}
	op.End, op.Lock = k.Recorder.Now(), &history.LockRecord{Token: lock.Token(), TTL: keeperTTL}
	for crashed := false; !crashed && ctx.Err() == nil; Sleep(ctx, holdPause) {
		now := k.Recorder.Now() // read first, so that the recorded time is never too late
		if lock.Context().Err() != nil {
			break
		}
		op.Lock.LiveUntil = now
		crashed = k.lock != idleLock && k.increment(ctx, c, lock)
	}
	k.Recorder.Operation(op)
}

// increment makes one attempt at the pending increment, and reports whether the process then
// crashes.
func (k *keeper) increment(ctx context.Context, c *client.Client, lock *client.Lock) (crashed bool) {
	if k.pending == nil {
		k.pending = &history.Operation{ID: k.Recorder.NextID(), Process: k.process + "-work", Kind: history.Increment,
			Key: k.lock, Argument: "1", Outcome: history.Unknown, Start: k.Recorder.Now()}
	}
	op, start := k.pending, k.Recorder.Now()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	number, err := k.send(ctx, c, lock, fmt.Sprint(op.ID))
	if err == nil {
		op.Attempts = append(op.Attempts,
			history.Attempt{Outcome: history.Applied, Number: number, Start: start, End: k.Recorder.Now()})
		if k.random.IntN(crashOneIn) == 0 {
			return true
		}
	}
	// A label's rejection is final. A message's rejection says nothing about its earlier
	// deliveries.
	if err == nil || (k.lock == journalLock && client.OutcomeOf(err) == client.NotApplied) {
		op.Number, k.pending = number, nil
		finish(k.Recorder, *op, err)
	}
	return false
}

// send increments the counter under the lock, deduplicated by id, and returns its new value.
func (k *keeper) send(ctx context.Context, c *client.Client, lock *client.Lock, id string) (int64, error) {
	if k.lock == journalLock {
		r, err := c.Labeled(id).Fenced(lock.Key()).Increment(ctx, k.lock, 1)
		return r.Value, err
	}
	r, err := c.Consumer(k.lock).Handle(ctx, client.Message{Key: id}, func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpIncrement(k.lock, 1), client.OpCheckLock(lock.Key()))
		return nil, nil
	})
	if err != nil || len(r.Txn.Ops) == 0 {
		return 0, err
	}
	return r.Txn.Ops[0].Number, nil
}

// ForceReleases deletes the key of each lock's holder, as the guide to locks describes. It returns
// an error if it released no lock.
func (k *Keepers) ForceReleases(ctx context.Context) error {
	released := false
	for _, name := range []string{idleLock, journalLock, inboxLock} {
		holder, err := k.Operator.Election(name).Leader(ctx)
		if err != nil {
			continue
		}
		op := history.Operation{ID: k.Recorder.NextID(), Process: "operator", Kind: history.Release, Key: name,
			Lock: &history.LockRecord{Token: holder.Token}, Start: k.Recorder.Now()}
		_, err = k.Operator.Delete(ctx, holder.Key)
		finish(k.Recorder, op, err)
		released = released || err == nil
	}
	if !released {
		return errors.New("no lock was released")
	}
	return nil
}

// Finish reads the counters. Run must have returned.
func (k *Keepers) Finish(ctx context.Context) error {
	w := &Worker{Process: "operator", Client: k.Operator, Recorder: k.Recorder}
	return errors.Join(w.count(ctx, journalLock), w.count(ctx, inboxLock))
}
