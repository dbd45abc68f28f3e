package kvsqs

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// replayVisibility is the visibility timeout of dead letters. It is shorter than countLag, so a
// replay outwaits the copies that a crashed one left hidden.
const replayVisibility = 30 * time.Second

// DeadLetters returns the source that [consume.Replay] reads. A replay hides the dead
// letters that it skips until it ends, so run one replay at a time for each dead-letter queue. It
// fails if there may be dead letters that it could not reach.
func (s *Source) DeadLetters() consume.Source { return &replay{source: NewSource(s.config)} }

// replay reads a dead-letter queue once. SQS has no offsets, so it advances through the queue by
// deleting each copy or keeping it hidden.
type replay struct {
	source *Source // its receiver reads the dead-letter queue
	fifo   bool
	cutoff time.Time // by SQS's clock; copies that were sent later are not replayed
	held   *heldSet
	end    endDetector
	// requeuing holds the FIFO groups in which a skipped copy has moved to the back. The group's other
	// skipped copies follow it, so that they keep their order.
	requeuing map[string]bool

	mu        sync.Mutex
	delivered map[string]bool // the message IDs of the copies that were delivered and not deleted
	unsettled int
	progress  time.Time // when a copy was last delivered or settled
}

func (r *replay) Open(ctx context.Context, run consume.SourceConfig) error {
	s := r.source
	if err := s.describe(ctx, run); err != nil {
		return adapter.OpenError("kvsqs", err)
	}
	// SQS reports its time in whole seconds. Waiting for the next second places the cutoff after
	// all existing copies and before all later ones, whatever the local clock shows.
	r.cutoff = s.deadLetters.describedAt.Add(time.Second)
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
		return ctx.Err()
	}
	s.receiver = newReceiver(s.config.Client, s.config.DeadLetterQueueURL, replayVisibility, s.run.Logger)
	r.fifo, r.delivered, r.progress = s.deadLetters.fifo, map[string]bool{}, time.Now()
	r.held = &heldSet{receiver: s.receiver, copies: map[string]heldCopy{}}
	r.end = endDetector{receiver: s.receiver, held: r.held, canRecheck: r.fifo, requeued: map[string]bool{}}
	r.requeuing = map[string]bool{}
	return nil
}

func (r *replay) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	if err := r.held.renew(ctx); err != nil {
		return nil, err
	}
	size := limit
	if r.fifo {
		size = maxBatchSize // A smaller response could end before a group's first new copy.
	}
	letters, err := r.source.receiver.receive(ctx, size)
	if err != nil {
		return nil, err
	}
	if envelopes := r.deliver(ctx, letters, limit); len(envelopes) > 0 {
		return envelopes, nil
	}
	err = r.end.check(ctx, r.idleTime())
	if err != nil {
		// Close may not have enough time for many copies. It retries and reports a failure.
		_ = r.held.releaseAll(ctx)
	}
	return nil, err
}

func (r *replay) Close(ctx context.Context) error {
	if r.held == nil {
		return nil
	}
	defer r.source.receiver.close()
	return r.held.releaseAll(ctx)
}

// idleTime returns how long the replay has had nothing to do.
func (r *replay) idleTime() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unsettled > 0 {
		return 0
	}
	return time.Since(r.progress)
}

// turn is the part of one response that belongs to one FIFO message group, or a single copy of a
// standard queue.
//
// SQS returns nothing more of a FIFO group while a copy is hidden. So when a turn is over, the
// replay makes its remaining copies visible, and receives them again together with the next ones.
// A full response of skipped copies would stop that, so those are requeued.
type turn struct {
	more      bool // whether the group may have more copies
	unsettled int
	remaining []heldCopy
	blocking  []types.Message // the remaining copies that must be requeued
}

// deliver returns the envelopes for at most limit new copies of a response.
func (r *replay) deliver(ctx context.Context, letters []types.Message, limit int) []consume.Envelope {
	chosen, turns, finished := r.choose(letters, limit)
	for _, t := range finished {
		if len(t.blocking) > 0 {
			r.requeue(ctx, t)
		}
		r.finish(ctx, t)
	}
	envelopes := r.source.envelopes(chosen, r.source.restoredEnvelope)
	for i := range envelopes {
		e := &envelopes[i]
		e.Copy = r.source.describeCopy(chosen[i])
		e.Settler = &replaySettler{settler: e.Settler.(*settler), replay: r, turn: turns[i], id: e.Copy.ID}
	}
	return envelopes
}

// choose returns the copies to deliver, the turn of each, and the turns that have no such copy.
func (r *replay) choose(letters []types.Message, limit int) (chosen []types.Message, turns, finished []*turn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, group := range groupsOf(letters, r.fifo) {
		t, fresh := &turn{}, false
		for _, i := range group {
			id := aws.ToString(letters[i].MessageId)
			r.held.remove(id)
			wanted := !r.delivered[id] && r.inScope(letters[i])
			if fresh = fresh || wanted; wanted && len(chosen) < limit {
				r.delivered[id] = true
				t.unsettled++
				chosen, turns = append(chosen, letters[i]), append(turns, t)
			} else {
				t.remaining = append(t.remaining, heldCopy{id, letters[i].ReceiptHandle, time.Now().Add(replayVisibility)})
			}
		}
		// Only the last group of a full response can have been cut short.
		last := group[len(group)-1]
		cut := r.fifo && last == maxBatchSize-1
		full := cut && len(group) == maxBatchSize && r.inScope(letters[last])
		if !fresh && (full || r.requeuing[letters[last].Attributes[groupAttribute]]) {
			t.blocking = r.allInScope(letters, group)
		}
		t.more = len(t.blocking) == 0 && ((r.fifo && fresh) || (cut && len(group) < maxBatchSize))
		if fresh || (r.fifo && r.inScope(letters[group[0]])) {
			r.progress = time.Now()
		}
		if t.unsettled == 0 {
			finished = append(finished, t)
		}
	}
	r.unsettled += len(chosen)
	return chosen, turns, finished
}

func (r *replay) inScope(letter types.Message) bool {
	sent := parseTimestamp(letter.Attributes[sentAttribute])
	return sent.Before(r.cutoff) && !r.end.requeued[aws.ToString(letter.MessageId)]
}

func (r *replay) allInScope(letters []types.Message, group []int) (selected []types.Message) {
	for _, i := range group {
		if r.inScope(letters[i]) {
			selected = append(selected, letters[i])
		}
	}
	return selected
}

func (r *replay) finish(ctx context.Context, t *turn) {
	if !t.more {
		r.held.add(t.remaining...)
	} else if err := r.held.release(ctx, t.remaining); err != nil {
		r.source.receiver.logger.Warn("cannot continue with a message group", "error", err)
	}
}

// replaySettler settles one dead letter.
type replaySettler struct {
	*settler
	replay *replay
	turn   *turn
	id     string
}

func (s *replaySettler) Ack(ctx context.Context) error {
	err := s.settler.Ack(ctx)
	s.settle(ctx, err == nil)
	return err
}

func (s *replaySettler) Release(ctx context.Context) error {
	s.hold.Stop()
	s.settle(ctx, false)
	return nil
}

func (*replaySettler) DeadLetter(context.Context, error) error {
	return errors.New("kvsqs: the message is already a dead letter")
}

func (s *replaySettler) settle(ctx context.Context, deleted bool) {
	r, t := s.replay, s.turn
	r.mu.Lock()
	if deleted {
		delete(r.delivered, s.id)
	} else if time.Now().Before(s.hold.Until()) {
		t.remaining = append(t.remaining, heldCopy{s.id, s.message.ReceiptHandle, s.hold.Until()})
	}
	t.unsettled--
	last := t.unsettled == 0
	r.mu.Unlock()
	if last {
		r.finish(ctx, t)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsettled--
	r.progress = time.Now()
}
