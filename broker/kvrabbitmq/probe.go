package kvrabbitmq

import (
	"context"
	"time"
)

const (
	// requeueDelay is needed because the broker confirms a channel's close before it requeues.
	requeueDelay        = time.Second
	lowestProbePriority = -1 << 48
)

// checkQueue aborts the session if the queue is deleted, or the node is cut off from its cluster.
// The probe gets messages only if a burst fills the prefetch meanwhile. Until they are requeued, an
// acknowledgement would let a later message overtake them.
func (s *subscription) checkQueue(ctx context.Context) {
	if 2*int(s.unacked.Load()) >= cap(s.ready) {
		return // The probe would take waiting messages, and use up their delivery limit.
	}
	_ = s.call(ctx, func() error { // A timeout aborts the session too.
		s.probing.Lock()
		defer s.probing.Unlock()
		before := s.unacked.Load()
		if err := s.probe(s.config.Queue, cap(s.ready)); err != nil {
			s.abort(err)
		} else if s.unacked.Load() > before {
			time.Sleep(requeueDelay)
		}
		return nil
	})
}

// probe briefly adds a consumer of low priority, which needs the queue's quorum. A declaration would
// not do, because a cut-off leader responds to it from its own state.
//
// When a queue regains its quorum, it adds every consumer that was requested meanwhile, and then
// removes the abandoned ones, oldest first. With equal priorities, a message would pass through all
// of them, and exceed its delivery limit. A priority that rises with time sends it to the newest.
func (s *session) probe(queue string, prefetch int) error {
	channel, err := s.conn.Channel()
	if err != nil {
		return err
	}
	// Taking only some of a lost subscription's messages would requeue them behind the others.
	if err := channel.Qos(prefetch, 0, false); err != nil {
		return err
	}
	if _, err := addConsumer(channel, queue, "kvonce-probe", lowestProbePriority+time.Now().UnixMilli()); err != nil {
		return err
	}
	return channel.Close() // Unlike a cancellation, this returns messages to the front.
}
