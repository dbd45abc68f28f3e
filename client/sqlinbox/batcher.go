package sqlinbox

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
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
	// retries leaves half of the connections to new messages.
	retries chan struct{}

	mu   sync.Mutex
	open *[]*member // the batch that accepts members, or nil
}

// member is a message in a batch.
type member struct {
	*record // of the latest transaction
	task    *task
	// fingerprint is computed once, before the batch takes its turn.
	fingerprint []byte
	// verdict is errAlone, errDuplicate, a stale error, or nil if the message was applied. It is
	// final when done is closed.
	verdict error
	done    chan struct{}
}

func newBatcher(w *worker, h BatchHandler) *batcher {
	limit, log := w.connectionLimit(), w.logger.With("consumer", w.consumer)
	return &batcher{worker: w, batchHandler: h, log: logthrottle.Logger{Unthrottled: log}, turn: make(chan struct{}, 1),
		connections: make(chan struct{}, limit), retries: make(chan struct{}, (limit+1)/2)}
}

// newTask lets only a first attempt share a transaction. A message that has failed could fail every
// batch that it joins, and a crash must be attributable to one message.
func (b *batcher) newTask(t *task) consume.Task {
	attempts := 0
	var last consume.Attempt
	return func(ctx context.Context) consume.Attempt {
		switch attempts++; {
		case attempts > 1:
			last = t.withSlot(b.retries, func() consume.Attempt { return b.retryAlone(ctx, t, last.Err) })
		case t.supervisor.Tracked():
			last = b.attemptAlone(ctx, t)
		default:
			last = b.attemptTogether(ctx, t)
		}
		return last
	}
}

// retryAlone takes a turn after a deadlock or a serialization failure. Batches that keep changing the
// message's rows could otherwise make it lose until that counts as its failure. After a lock timeout,
// it would only hold back the batches while it waits again.
func (b *batcher) retryAlone(ctx context.Context, t *task, previous error) consume.Attempt {
	if t.attributedErrors > 0 && previous != nil && strings.HasPrefix(sqldb.ErrorText(previous), "SQLSTATE 40") {
		defer b.takeTurn()()
	}
	return b.attemptAlone(ctx, t)
}

func (b *batcher) attemptTogether(ctx context.Context, t *task) consume.Attempt {
	start := time.Now()
	m := &member{task: t, fingerprint: fingerprintOf(&t.message), done: make(chan struct{})}
	if batch := b.join(m); batch != nil {
		endTurn := b.takeTurn()
		members := b.seal(batch)
		// A single message still makes later batches wait while it runs, so that the messages that
		// arrive meanwhile form a batch.
		if len(members) == 1 {
			defer endTurn()
			return b.attemptAlone(ctx, t)
		}
		b.connections <- struct{}{}
		b.decide(ctx, members, time.Now())
		<-b.connections
		endTurn()
	}
	switch <-m.done; m.verdict {
	case errAlone:
		return b.attemptAlone(ctx, t)
	case nil:
		return t.conclude(consume.Attempt{Action: consume.ActionAck, Applied: true}, start)
	}
	if m.verdict == m.stale {
		b.logStale(m.record)
	}
	return t.conclude(t.resultOf(m.verdict), start)
}

func (b *batcher) attemptAlone(ctx context.Context, t *task) consume.Attempt {
	return t.withSlot(b.connections, func() consume.Attempt { return t.attempt(ctx) })
}

// withSlot calls attempt while it holds one of the slots, unless the task is interrupted first.
func (t *task) withSlot(slots chan struct{}, attempt func() consume.Attempt) consume.Attempt {
	waiting, cancel := context.WithCancel(context.Background())
	defer cancel()
	for _, interrupt := range t.supervisor.Interrupts() {
		defer context.AfterFunc(interrupt, cancel)()
	}
	if t.interrupted() == nil {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			return attempt()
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

// takeTurn waits for the earlier batches. The turn lasts until end is called, or for batchPatience.
func (b *batcher) takeTurn() (end func()) {
	b.turn <- struct{}{}
	release := sync.OnceFunc(func() { <-b.turn })
	patience := time.AfterFunc(batchPatience, release)
	return func() {
		patience.Stop()
		release()
	}
}

// seal returns the final members of a batch.
func (b *batcher) seal(batch *[]*member) []*member {
	runtime.Gosched() // Messages that arrived together can still join.
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == batch {
		b.open = nil
	}
	return *batch
}

// decide gives each member its verdict, after the end of the transaction that led to it. The
// members' first transaction began at start.
func (b *batcher) decide(ctx context.Context, members []*member, start time.Time) {
	if len(members) < 2 || ctx.Err() != nil {
		sendAlone(members)
		return
	}
	x := &batch{batcher: b, members: members}
	switch err := x.run(ctx); {
	case err == nil:
		for _, m := range members {
			close(m.done)
		}
	case len(x.excluded) > 0:
		sendAlone(x.excluded)
		b.decide(ctx, slices.DeleteFunc(members, func(m *member) bool { return slices.Contains(x.excluded, m) }), start)
	case !x.handled || ctx.Err() != nil: // Each message's own attempt reports the cause.
		sendAlone(members)
	case x.lostClaims: // Each half would repeat what the handler has written outside the transaction.
		b.log.Unthrottled.Error("a batch's handler ended its transaction; its messages run again, so repair any "+
			"changes that it made after a ROLLBACK statement", "keys", keysOf(x.undecided()))
		sendAlone(members)
	default:
		b.split(ctx, members, err, start)
	}
}

func keysOf(members []*member) []string {
	keys := make([]string, len(members))
	for i, m := range members {
		keys[i] = label.Text(m.task.message.Key)
	}
	return keys
}

// split halves a failed batch to find the message that is to blame. The halves run one after another,
// so it stops once that has taken long, or could. After an unknown commit, each key shows the outcome.
func (b *batcher) split(ctx context.Context, members []*member, err error, start time.Time) {
	switch {
	case sqldb.ErrorText(err) == "SQLSTATE 40P01":
		b.log.Warn("a batch deadlocked; sort the handler's changes, so that all workers lock rows in the same order",
			"messages", len(members), "err", err)
	case errors.Is(err, context.DeadlineExceeded):
		b.log.Warn("a batch timed out, and its messages run alone; look for a locked row or a hung call, "+
			"and use Run if the handler is slow for each message", "messages", len(members), "err", err)
	default:
		b.log.Warn("a batch failed; its messages are tried in smaller batches or alone", "messages", len(members), "err", err)
	}
	slow := time.Since(start) >= batchPatience || errors.Is(err, context.DeadlineExceeded)
	if slow || codeOf(err) == consume.CodeUnavailable || b.db.IsTransient(err) || isConfigurationError(err) {
		sendAlone(members)
		return
	}
	b.decide(ctx, members[:len(members)/2], start)
	b.decide(ctx, members[len(members)/2:], start)
}

func sendAlone(members []*member) {
	for _, m := range members {
		m.verdict = errAlone
		close(m.done)
	}
}
