package idempotent

import (
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Each poll is a write in the cluster, so the delay doubles.
const (
	firstPollDelay = 100 * time.Millisecond
	maxPollDelay   = time.Second
)

// poll repeats the call for up to Wait while another attempt is running.
func (r *run) poll(call func() (client.Receipt, error)) (client.Receipt, error) {
	for delay := firstPollDelay; ; delay = min(2*delay, maxPollDelay) {
		receipt, err := call()
		if !r.runsElsewhere(err) {
			return receipt, err
		}
		// The wait starts at the first response, and not before the call, because a stalled cluster
		// also delays the other attempt.
		if r.waitUntil.IsZero() {
			r.waitUntil = time.Now().Add(r.Wait)
		}
		if left := time.Until(r.waitUntil); left <= 0 || !r.pause(min(delay, left)) {
			return receipt, err
		}
		r.message.Body = nil // Only a conflict needs it, and the fingerprint has matched.
	}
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
