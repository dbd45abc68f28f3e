package workload

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// burstName is the consumer of a burst, and the key that counts its messages.
	burstName = "burst"
	// Messages arrive in steps, which keeps each batch small. A node that needs seconds for one request
	// is not slow but silent, and its clients leave it.
	burstStep, burstPause = 100, time.Millisecond
)

// Burst is the backlog after an outage: each worker gets all messages almost at once, and handles
// them with the default lease. It can run once on a cluster.
type Burst struct {
	Workers  []*client.Client
	Messages int
}

// BurstResult describes what a [Burst] has done.
type BurstResult struct {
	// Failures is the number of calls that have failed, and LastError the error of one of them.
	Failures  int
	LastError error
	// Runs is the number of times that a handler ran, and Applied the number of its commits.
	Runs, Applied int
	// LongestGrant is the longest time that a request for a grant took.
	LongestGrant time.Duration
}

// burstTally collects a result from concurrent calls.
type burstTally struct {
	mu     sync.Mutex
	result BurstResult
}

// Run delivers each message once to each worker, and stops waiting for them after patience. Its error
// is that of the final read.
func (b Burst) Run(ctx context.Context, patience time.Duration) (BurstResult, error) {
	var tally burstTally
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var calls sync.WaitGroup
	var consumers []*client.Consumer
	for _, worker := range b.Workers {
		consumers = append(consumers, worker.Consumer(burstName, client.WithObserver(tally.observe)))
	}
	for i := range b.Messages {
		if i%burstStep == 0 {
			Sleep(ctx, burstPause)
		}
		for _, consumer := range consumers {
			calls.Go(func() {
				_, err := consumer.Handle(limited, client.Message{Key: strconv.Itoa(i)}, tally.handle)
				tally.noteEnd(err)
			})
		}
	}
	calls.Wait()

	counter, err := b.Workers[0].Get(ctx, burstName)
	if errors.Is(err, client.ErrNotFound) {
		return tally.result, nil
	}
	if err != nil {
		return tally.result, fmt.Errorf("read the burst's counter: %w", err)
	}
	tally.result.Applied, err = strconv.Atoi(string(counter.Value))
	return tally.result, err
}

func (t *burstTally) handle(_ context.Context, w *client.Work) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.result.Runs++
	w.Txn.Then(client.OpIncrement(burstName, 1))
	return nil, nil
}

func (t *burstTally) observe(d client.Decision) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d.Call == "begin" {
		t.result.LongestGrant = max(t.result.LongestGrant, d.Elapsed)
	}
}

func (t *burstTally) noteEnd(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.result.Failures++
		t.result.LastError = err
	}
}
