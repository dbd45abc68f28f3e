package inbox

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
	"github.com/kvonce/kvonce/jepsen/bucket"
)

// The rounds destroy the nodes at evenly spaced moments, to cover the phases of the uploads.
const (
	steadySpread       = time.Second
	leaderChangeSpread = 2 * time.Second
)

const termCheckInterval = 50 * time.Millisecond

// measureLoss destroys all nodes under full load, and restores the latest point. The loss is the
// age of the oldest acknowledged write that this point lacks.
func (b *benchmark) measureLoss(ctx context.Context) error {
	for _, kind := range []struct {
		name          string
		changeLeader  bool
		spread, limit time.Duration
	}{
		{"under full load", false, steadySpread, 2 * time.Second},
		{"just after the leader was killed", true, leaderChangeSpread, 5 * time.Second},
	} {
		var lost table.Series
		for round := range b.rounds {
			log.Printf("loss %s: round %d of %d", kind.name, round+1, b.rounds)
			d, err := b.lossRound(ctx, kind.changeLeader, kind.spread*time.Duration(round)/time.Duration(b.rounds))
			if err != nil {
				return err
			}
			log.Printf("lost the writes of %v", d.Round(time.Millisecond))
			lost = append(lost, d.Seconds())
		}
		b.report.judge("Writes lost if all nodes are destroyed "+kind.name+" (s)", lost,
			fmt.Sprint("at most ", kind.limit.Seconds()), slices.Max(lost) <= kind.limit.Seconds())
	}
	return nil
}

func (b *benchmark) lossRound(ctx context.Context, changeLeader bool, delay time.Duration) (lost time.Duration, err error) {
	store := bucket.Start()
	defer store.Close()
	c, s, err := b.startShipping(ctx, store, 0)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	acks := &acknowledgements{first: map[uint64]time.Time{}}
	loading, stop := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := send(loading, harness.Load{Duration: b.timeout}, func(ctx context.Context, i int64) error {
			return acks.send(ctx, c, message(i))
		})
		stop(err)
	})
	err = harness.Sleep(loading, b.warmUp().Duration)
	if err == nil && changeLeader {
		err = killLeader(loading, c, acks)
	}
	err = errors.Join(err, harness.Sleep(loading, delay))
	destroyed := time.Now()
	err = errors.Join(err, stopNodes(c, syscall.SIGKILL))
	stop(nil)
	wg.Wait()
	if err != nil {
		return 0, err
	}
	point, err := s.restore(ctx)
	return acks.lostAt(destroyed, point.index), err
}

// killLeader returns once a new leader has acknowledged a write.
func killLeader(ctx context.Context, c *cluster.Cluster, acks *acknowledgements) error {
	leader, status, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	if err := c.Nodes[leader].Kill(); err != nil {
		return err
	}
	for err == nil && acks.lastTerm() <= status.Term {
		err = harness.Sleep(ctx, termCheckInterval)
	}
	return err
}

// acknowledgements records when each log entry was first acknowledged.
type acknowledgements struct {
	mu    sync.Mutex
	first map[uint64]time.Time
	term  uint64
}

func (a *acknowledgements) send(ctx context.Context, c *cluster.Cluster, m message) error {
	receipt, err := m.process(ctx, c.KvonceClient())
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, seen := a.first[receipt.Txn.Index]; !seen {
		a.first[receipt.Txn.Index] = time.Now()
	}
	a.term = max(a.term, receipt.Txn.Term)
	return nil
}

func (a *acknowledgements) lastTerm() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.term
}

// lostAt returns the age, at a moment, of the oldest acknowledgement after the restored index.
func (a *acknowledgements) lostAt(moment time.Time, restored uint64) (lost time.Duration) {
	for index, at := range a.first {
		if index > restored {
			lost = max(lost, moment.Sub(at))
		}
	}
	return lost
}
