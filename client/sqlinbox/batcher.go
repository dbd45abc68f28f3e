package sqlinbox

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	maxBatch = 1000
	// batchPatience is how long a batch holds back the next one. Batches take turns, because two that
	// change the same rows in a different order deadlock. One that hangs must not stop the worker.
	batchPatience = time.Second
)

// errAlone sends a message to its own transaction.
var errAlone = errors.New("the message must run alone")

// batcher combines the first attempts of a worker's messages. The first member of a batch runs it, so
// the batcher has no goroutine of its own.
type batcher struct {
	*worker
	batchHandler BatchHandler
	log          logthrottle.Logger
	turn         chan struct{}
	// connections limits the transactions, because all messages of a failed batch may run alone at once.
	connections chan struct{}

	mu   sync.Mutex
	open *[]*member // the batch that accepts members, or nil
}

// member is a message in a batch.
type member struct {
	*record // of the latest transaction
	task    *task
	// verdict is errAlone, errDuplicate, a stale error, or nil if the message was applied. It is
	// final when done is closed.
	verdict error
	done    chan struct{}
}

func newBatcher(w *worker, h BatchHandler) *batcher {
	return &batcher{worker: w, batchHandler: h, log: logthrottle.Logger{Unthrottled: w.logger.With("consumer", w.consumer)},
		turn: make(chan struct{}, 1), connections: make(chan struct{}, w.connectionLimit())}
}

// newTask lets only a first attempt share a transaction. A message that has failed could fail every
// batch that it joins, and a crash must be attributable to one message.
func (b *batcher) newTask(t *task) consume.Task {
	attempted := false
	return func(ctx context.Context) consume.Attempt {
		if attempted || t.supervisor.Tracked() {
			return b.attemptAlone(ctx, t)
		}
		attempted = true
		return b.attemptTogether(ctx, t)
	}
}

func (b *batcher) attemptTogether(ctx context.Context, t *task) consume.Attempt {
	start := time.Now()
	m := &member{task: t, done: make(chan struct{})}
	if batch := b.join(m); batch != nil {
		members, endTurn := b.awaitTurn(batch)
		if len(members) == 1 { // It keeps the turn, so that the next messages form a batch.
			defer endTurn()
			return b.attemptAlone(ctx, t)
		}
		b.connections <- struct{}{}
		b.decide(ctx, members)
		<-b.connections
		endTurn()
	}
	switch <-m.done; m.verdict {
	case errAlone:
		return b.attemptAlone(ctx, t)
	case nil:
		return t.conclude(consume.Attempt{Action: consume.ActionAck, Applied: true}, start)
	}
	return t.conclude(t.resultOf(m.verdict), start)
}

func (b *batcher) attemptAlone(ctx context.Context, t *task) consume.Attempt {
	interrupts := t.supervisor.Interrupts()
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, interrupt := range interrupts {
		defer context.AfterFunc(interrupt, cancel)()
	}
	if t.interrupted() == nil {
		select {
		case b.connections <- struct{}{}:
			defer func() { <-b.connections }()
			return t.attempt(ctx)
		case <-waiting.Done():
		}
	}
	return consume.Attempt{Action: consume.ActionWait, Err: context.Canceled, Routine: true}
}

// join adds m to a batch. It returns the batch if m is its first member, and nil otherwise.
func (b *batcher) join(m *member) *[]*member {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open != nil && len(*b.open) < maxBatch {
		*b.open = append(*b.open, m)
		return nil
	}
	b.open = &[]*member{m}
	return b.open
}

// awaitTurn waits for the earlier batches, and then closes this one.
func (b *batcher) awaitTurn(batch *[]*member) (members []*member, endTurn func()) {
	b.turn <- struct{}{}
	release := sync.OnceFunc(func() { <-b.turn })
	patience := time.AfterFunc(batchPatience, release)
	runtime.Gosched() // Messages that arrived together can still join.
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == batch {
		b.open = nil
	}
	return *batch, func() {
		patience.Stop()
		release()
	}
}

// decide gives each member its verdict, after the end of the transaction that led to it.
func (b *batcher) decide(ctx context.Context, members []*member) {
	if len(members) < 2 {
		sendAlone(members)
		return
	}
	x := &batch{batcher: b, members: members}
	lasting, cancel := grace.Extend(ctx)
	err := b.transact(lasting, sqldb.TxOptions{Isolation: b.isolation, HasHandler: true}, func(s session) error {
		return x.process(ctx, s)
	})
	cancel()
	switch {
	case err == nil:
		for _, m := range members {
			close(m.done)
		}
	case len(x.excluded) > 0:
		sendAlone(x.excluded)
		b.decide(ctx, slices.DeleteFunc(members, func(m *member) bool { return slices.Contains(x.excluded, m) }))
	case !x.handled || ctx.Err() != nil: // Each message's own attempt reports the cause.
		sendAlone(members)
	default:
		b.retry(ctx, members, err)
	}
}

// retry halves a failed batch to find the message that is to blame. It does not if each half could
// wait for a timeout or a deadlock again. After an unknown commit, each message's key shows the outcome.
func (b *batcher) retry(ctx context.Context, members []*member, err error) {
	if sqldb.ErrorText(err) == "SQLSTATE 40P01" {
		b.log.Warn("a batch deadlocked; sort the handler's changes, so that all workers lock rows in the same order",
			"messages", len(members), "err", err)
	} else {
		b.log.Warn("a batch failed; its messages run again in smaller batches or alone", "messages", len(members), "err", err)
	}
	if codeOf(err) == consume.CodeUnavailable || b.db.IsTransient(err) || errors.Is(err, context.DeadlineExceeded) {
		sendAlone(members)
		return
	}
	b.decide(ctx, members[:len(members)/2])
	b.decide(ctx, members[len(members)/2:])
}

func sendAlone(members []*member) {
	for _, m := range members {
		m.verdict = errAlone
		close(m.done)
	}
}
