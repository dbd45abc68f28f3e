package kvservicebus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	replayWait = 5 * time.Second
	// maxStall outlasts the locks that a crashed replay has left.
	maxStall = maxLock + time.Minute
	// maxHeldCalls limits the concurrent requests for skipped dead letters.
	maxHeldCalls = 32
	// partitionShift selects the top 16 bits of a sequence number, which identify its partition.
	partitionShift = 48
	// settleWait is how often a replay that will fail checks whether its last letters are settled.
	settleWait = 100 * time.Millisecond
)

var errPartitioned = errors.New("the replay may be incomplete, because the entity is partitioned, and a listing " +
	"can skip partitions; replay again until the entity's dead-letter count equals the number of skipped letters")

// DeadLetters returns the source with which [consume.Replay] reads the entity's dead-letter queue.
func (s *Source) DeadLetters() consume.Source { return &replaySource{config: s.config} }

// replaySource delivers the dead letters that it lists when it opens. It keeps skipped ones locked
// until it closes, because an abandoned letter would return at once, ahead of the others.
type replaySource struct {
	config    Config
	receiver  *receiver
	remaining map[int64]bool // by sequence number
	lapsed    int            // skipped letters that lost their locks, and return ahead of the others

	partitioned bool         // the listing may lack the letters of some partitions
	unsettled   atomic.Int64 // letters that were delivered, and neither acknowledged nor released

	mu   sync.Mutex
	held map[*settler]bool
}

func (s *replaySource) Open(ctx context.Context, run consume.SourceConfig) (err error) {
	s.held = map[*settler]bool{}
	s.receiver, err = openReceiver(ctx, s.config, run, azservicebus.SubQueueDeadLetter,
		func(r *receiver, ctx context.Context) (err error) {
			s.remaining, err = r.list(ctx, 1)
			s.partitioned = slices.ContainsFunc(slices.Collect(maps.Keys(s.remaining)), namesPartition)
			return err
		})
	return adapter.OpenError("kvservicebus", err)
}

// list returns the sequence numbers in the queue, including those of locked messages.
func (r *receiver) list(ctx context.Context, from int64) (map[int64]bool, error) {
	for numbers := map[int64]bool{}; ; {
		page, err := r.peek(ctx, from, maxBatchSize)
		known := len(numbers)
		for _, m := range page {
			number := valueOf(m.SequenceNumber)
			numbers[number], from = true, number+1
		}
		if len(numbers) == known { // A short page is not the end, because pages have a size limit.
			return numbers, err
		}
	}
}

func (s *replaySource) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	r := s.receiver
	attempt, cancel := context.WithTimeout(ctx, maxStall)
	defer cancel()
	for len(s.remaining) > 0 {
		envelopes, err := adapter.Receive(attempt, r.logger, "Service Bus", isPermanent, func() ([]consume.Envelope, error) {
			envelopes, err := s.poll(attempt, limit)
			return envelopes, r.confirm(attempt, err)
		})
		if err != nil && attempt.Err() != nil && ctx.Err() == nil {
			err = fmt.Errorf("the replay is incomplete: %d dead letters were not reached; "+
				"stop other readers of the dead-letter queue, and replay again", len(s.remaining))
		}
		if err != nil || len(envelopes) > 0 {
			return envelopes, r.wrap("replay", err)
		}
	}
	return nil, s.checkEnd(ctx)
}

// checkEnd returns [io.EOF] if the listing was complete. Otherwise it returns nil until the
// delivered letters are settled, because an error would interrupt them.
func (s *replaySource) checkEnd(ctx context.Context) error {
	if !s.partitioned {
		return io.EOF
	}
	if s.unsettled.Load() == 0 {
		return s.receiver.wrap("replay", errPartitioned)
	}
	select {
	case <-time.After(settleWait):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func namesPartition(sequenceNumber int64) bool { return sequenceNumber>>partitionShift != 0 }

func (s *replaySource) poll(ctx context.Context, limit int) (envelopes []consume.Envelope, err error) {
	// A letter whose renewal fails is received and held again.
	_ = s.forHeld(ctx, (*settler).Heartbeat, func(h *settler) bool { return time.Until(h.hold.Until()) < h.duration/2 })
	// Spare credit would lock the letters again when Close abandons them.
	letters, err := s.receiver.poll(ctx, min(limit, len(s.remaining)+s.lapsed), replayWait)
	for _, letter := range letters {
		h, number := newSettler(s.receiver, letter), valueOf(letter.SequenceNumber)
		if !s.remaining[number] {
			s.lapsed = max(s.lapsed-1, 0)
			s.keep(h)
			continue
		}
		delete(s.remaining, number)
		s.unsettled.Add(1)
		e := h.attach(s.config.restoredEnvelope(letter, s.receiver.run))
		e.Settler = letterSettler{h, s}
		envelopes = append(envelopes, e)
	}
	if err == nil && len(letters) == 0 {
		err = s.forgetRemoved(ctx)
	}
	return envelopes, err
}

// forgetRemoved stops waiting for the letters that another reader has removed.
func (s *replaySource) forgetRemoved(ctx context.Context) error {
	present, err := s.receiver.list(ctx, slices.Min(slices.Collect(maps.Keys(s.remaining))))
	if err != nil {
		return err
	}
	maps.DeleteFunc(s.remaining, func(number int64, _ bool) bool { return !present[number] })
	if len(s.remaining) > 0 {
		s.receiver.logger.Info("waiting for dead letters that another reader has locked", "count", len(s.remaining))
	}
	return nil
}

// keep holds a letter without its contents.
func (s *replaySource) keep(h *settler) {
	if h.hold.Lost() {
		return
	}
	m := h.message
	m.Body, m.ApplicationProperties, m.RawAMQPMessage = nil, nil, nil
	h.linkUsed.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[h] = true
}

func (s *replaySource) forHeld(ctx context.Context, do func(*settler, context.Context) error, due func(*settler) bool) error {
	s.mu.Lock()
	held := slices.Collect(maps.Keys(s.held))
	maps.DeleteFunc(s.held, func(h *settler, _ bool) bool { return h.hold.Lost() })
	s.lapsed += len(held) - len(s.held)
	s.mu.Unlock()
	var calls errgroup.Group
	calls.SetLimit(maxHeldCalls)
	for _, h := range held {
		if ctx.Err() == nil && due(h) {
			calls.Go(func() error { return do(h, ctx) })
		}
	}
	return cmp.Or(calls.Wait(), ctx.Err())
}

func (s *replaySource) Close(ctx context.Context) error {
	if s.receiver == nil {
		return nil
	}
	defer s.receiver.close(ctx)
	if err := s.forHeld(ctx, (*settler).Release, func(*settler) bool { return true }); err != nil {
		s.receiver.logger.Warn("some dead letters stay hidden until their locks expire", "error", err)
	}
	return nil
}

type letterSettler struct {
	*settler
	source *replaySource
}

func (l letterSettler) Ack(ctx context.Context) error {
	defer l.source.unsettled.Add(-1)
	return l.settler.Ack(ctx)
}

func (l letterSettler) Release(context.Context) error {
	defer l.source.unsettled.Add(-1)
	l.source.keep(l.settler)
	return nil
}
