package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	lockName, lockedCounter = "locked/lock", "locked/counter"
	lockTTL                 = 2 * time.Second
	lockHolders             = 3
	// holdPause is the delay between a holder's turns.
	holdPause = 200 * time.Millisecond
	// pauseOneIn sets the probability of a pause: a holder is paused in one of every pauseOneIn
	// turns.
	pauseOneIn = 10
)

// Locks is a workload that increments a counter under a lock. Each holder reads the counter and
// then makes a write that is guarded by the lock. Some holders are paused between the read and the
// write, until another holder has the lock. Call Start, then Finish, then Close.
type Locks struct {
	Recorder *Recorder
	Seed     uint64
	Open     Opener
	// Dial is the dialer that the Open function uses.
	Dial Dialer

	running sync.WaitGroup
	holders []*holder
	// granted is the highest fencing token granted so far.
	granted    atomic.Uint64
	lateWrites atomic.Int64
}

// Start starts the lock holders, which stop when the traffic context is done.
func (l *Locks) Start(traffic context.Context) error {
	for i := range lockHolders {
		h := &holder{locks: l, Worker: Worker{Process: fmt.Sprint("holder", i), Recorder: l.Recorder,
			writeTimeout: callTimeout, Random: rand.New(rand.NewPCG(l.Seed, uint64(30+i)))}}
		var err error
		gated := client.WithDialOptions(grpc.WithContextDialer(h.gate.around(l.Dial)))
		if h.Client, err = l.Open(traffic, client.WithName(h.Process), gated); err != nil {
			return err
		}
		l.holders = append(l.holders, h)
		l.running.Go(func() { h.run(traffic) })
	}
	return nil
}

// LateWrites returns the number of late writes that the cluster has processed. A write is late if
// it was sent after the lock had passed to another holder.
func (l *Locks) LateWrites() int { return int(l.lateWrites.Load()) }

// Finish checks that the lock still works, unless locks are suspended after a restore. It then
// reads the counter. The traffic must have stopped, and the cluster must be healthy.
func (l *Locks) Finish(ctx context.Context) error {
	l.running.Wait()
	h := l.holders[0]
	for {
		err := h.turn(ctx, h.Client.TryLock, h.write)
		if err == nil || errors.Is(err, client.ErrLocksSuspended) {
			break
		}
		if Sleep(ctx, retryPause); ctx.Err() != nil {
			return fmt.Errorf("the lock is unusable after the last fault: %w", err)
		}
	}
	return l.Recorder.recordLedger(ctx, history.LockLedger, func(op *history.Operation) (err error) {
		// No more writes can take effect, because every earlier holder has lost the lock.
		if op.Revisions, err = readLedger(ctx, h.Client, history.LockLedger); err == nil {
			op.Number, err = readCounter(ctx, h.Client)
		}
		return err
	})
}

// Close closes the clients. The traffic must have stopped.
func (l *Locks) Close() {
	l.running.Wait()
	for _, h := range l.holders {
		closeWithin(h.Client, time.Second)
	}
}

func (l *Locks) noteGrant(token uint64) {
	for old := l.granted.Load(); old < token && !l.granted.CompareAndSwap(old, token); {
		old = l.granted.Load()
	}
}

func readCounter(ctx context.Context, c *client.Client) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	r, err := c.Get(ctx, lockedCounter)
	if errors.Is(err, client.ErrNotFound) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	return strconv.ParseInt(string(r.Value), 10, 64)
}
