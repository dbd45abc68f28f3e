package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// ttlRounding is how early a TTL may end.
	ttlRounding = 2 * time.Millisecond
	// overduePoll is the pause between two checks of something that has outlasted its TTL.
	overduePoll = 100 * time.Millisecond
)

// ttlProbe is one way to set a TTL, and to see that it has ended. Both calls are writes, so they
// meet the leader's present time.
type ttlProbe struct {
	name  string
	set   func(ctx context.Context, c *client.Client, name string, ttl time.Duration) error
	ended func(ctx context.Context, c *client.Client, name string) (bool, error)
}

var ttlProbes = []ttlProbe{
	{"key", putWithTTL, keyHasExpired},
	{"refreshed-key", putAndRefresh, keyHasExpired},
	{"lease", takeLease, leaseHasExpired},
}

func putWithTTL(ctx context.Context, c *client.Client, key string, ttl time.Duration) error {
	_, err := c.Put(ctx, key, nil, client.TTL(ttl))
	return err
}

func putAndRefresh(ctx context.Context, c *client.Client, key string, ttl time.Duration) error {
	_, err := c.Txn().Then(client.OpPut(key, nil), client.OpRefresh(key, ttl)).Commit(ctx)
	return err
}

func keyHasExpired(ctx context.Context, c *client.Client, key string) (bool, error) {
	_, err := c.Put(ctx, key, nil, client.KeepTTL())
	if errors.Is(err, client.ErrNotFound) {
		return true, nil
	}
	return false, err
}

func takeLease(ctx context.Context, c *client.Client, message string, lease time.Duration) error {
	_, _, err := c.Consumer("leases", client.WithLease(lease)).Begin(ctx, client.Message{Key: message})
	return err
}

// leaseHasExpired asks for the message as another worker.
func leaseHasExpired(ctx context.Context, c *client.Client, message string) (bool, error) {
	err := takeLease(ctx, c, message, time.Second)
	if errors.Is(err, client.ErrInProgress) {
		return false, nil
	}
	return err == nil, err
}

// ttlTrial sets one TTL and waits for its end.
type ttlTrial struct {
	probe ttlProbe
	name  string
	ttl   time.Duration
	// setTimeout limits the call that sets the TTL.
	setTimeout time.Duration
}

// tryTTL reports a violation if the TTL ends early, counted from the first attempt of the call that
// set it. It returns an error if it could not set the TTL or see its end.
func (w *world) tryTTL(ctx context.Context, c *client.Client, trial ttlTrial) error {
	began := time.Now()
	setting, cancel := context.WithTimeout(ctx, trial.setTimeout)
	defer cancel()
	if err := trial.probe.set(setting, c, trial.name, trial.ttl); err != nil {
		return err
	}
	earliestEnd := began.Add(trial.ttl - ttlRounding)
	for {
		ended, err := trial.probe.ended(ctx, c, trial.name)
		if err != nil {
			return err
		}
		remaining := time.Until(earliestEnd)
		switch {
		case ended && remaining > 0:
			w.violation("%s has a TTL of %v, but ended after %v", trial.name, trial.ttl, time.Since(began))
			return nil
		case ended:
			return nil
		case remaining > 0:
			workload.Sleep(ctx, remaining/2) // The checks become more frequent toward the end.
		default:
			workload.Sleep(ctx, overduePoll)
		}
	}
}

// startTTLTrials runs each probe again and again. Its last trial runs without faults, so it must succeed.
func (r *round) startTTLTrials(traffic context.Context) finisher {
	c := r.client(r.as(writerUser)...)
	var running sync.WaitGroup
	for _, probe := range ttlProbes {
		running.Go(func() { r.repeatTTLTrials(traffic, c, probe) })
	}
	return func(ctx context.Context) (err error) {
		running.Wait()
		for _, probe := range ttlProbes {
			last := ttlTrial{probe, "ttl/last-" + probe.name, 100 * time.Millisecond, patience}
			err = errors.Join(err, r.tryTTL(ctx, c, last))
		}
		return err
	}
}

func (r *round) repeatTTLTrials(traffic context.Context, c *client.Client, probe ttlProbe) {
	// A patient call is retried through a fault. An impatient one makes way for a new call, whose
	// first attempt is then just before the fault ends.
	timeouts := []time.Duration{100 * time.Millisecond, 100 * time.Millisecond, longestFault}
	for i := 0; traffic.Err() == nil; i++ {
		trial := ttlTrial{
			probe:      probe,
			name:       fmt.Sprintf("ttl/%s-%d", probe.name, i),
			ttl:        time.Duration(500+rand.N(2000)) * time.Millisecond,
			setTimeout: timeouts[rand.N(len(timeouts))],
		}
		_ = r.tryTTL(traffic, c, trial) // A fault may prevent it.
		workload.Sleep(traffic, rand.N(50*time.Millisecond))
	}
}

func TestTTLLastsAfterAFailedTransfer(t *testing.T) {
	slow.Test(t)
	for _, probe := range ttlProbes {
		t.Run(probe.name, func(t *testing.T) {
			simulate(t, func(w *world) {
				ctx, leader := w.t.Context(), w.leader()
				c := w.client()
				require.NoError(w.t, putWithTTL(ctx, c, "registers the client", time.Hour))
				time.Sleep(4 * time.Second)
				require.True(w.t, w.failTransfer(ctx, c, w.followers()[0]))

				rejected := 0
				for ; ; rejected++ {
					trial := ttlTrial{probe, fmt.Sprint("name-", rejected), 2 * time.Second, 20 * time.Millisecond}
					if w.tryTTL(ctx, c, trial) == nil {
						break
					}
				}
				require.Positive(w.t, rejected)
				require.Same(w.t, leader, w.leader())
			})
		})
	}
}
