package idempotent

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Each poll is a write in the cluster, so the delay doubles.
const (
	firstPollDelay = 100 * time.Millisecond
	maxPollDelay   = time.Second
)

// executeOrWait handles r.message, and polls for up to Wait while another attempt is running.
func (r *run) executeOrWait(ctx context.Context) (client.Receipt, error) {
	receipt, err := r.consumer.Handle(ctx, r.message, r.do)
	// The wait starts only now, because a stalled cluster also delays the other attempt.
	deadline := time.Now().Add(r.Wait)
	for delay := firstPollDelay; r.runsElsewhere(err); delay = min(2*delay, maxPollDelay) {
		if left := time.Until(deadline); left <= 0 || !r.pause(min(delay, left)) {
			break
		}
		r.message.Body = nil // Only a conflict needs it, and the fingerprint has matched.
		receipt, err = r.consumer.Handle(ctx, r.message, r.do)
	}
	return receipt, err
}

func (r *run) runsElsewhere(err error) bool {
	return r.response == nil && errors.Is(err, client.ErrInProgress) && !errors.Is(err, client.ErrStopped)
}

// pause sleeps, and gives the next poll a new clusterTimeout. It returns false if the previous one
// has expired, or if the caller disconnects.
func (r *run) pause(delay time.Duration) bool {
	if !r.timeout.Stop() {
		return false
	}
	defer r.timeout.Reset(clusterTimeout)
	caller := r.request.HTTP.Context()
	select {
	case <-time.After(delay):
	case <-caller.Done():
	}
	return caller.Err() == nil
}
