package consume

import (
	"sync"
	"time"
)

// heartbeat calls a function periodically. It holds no goroutine between calls, because thousands
// of messages can be waiting and most are settled before their first heartbeat.
type heartbeat struct {
	interval time.Duration
	slots    semaphore
	send     func()
	inFlight sync.WaitGroup
	stopped  chan struct{}

	mu    sync.Mutex
	timer *time.Timer // nil after stop
}

func startHeartbeat(interval time.Duration, slots semaphore, send func()) *heartbeat {
	h := &heartbeat{interval: interval, slots: slots, send: send, stopped: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.timer = time.AfterFunc(interval, func() {
		h.unlessStopped(func() { h.inFlight.Go(h.beat) })
	})
	return h
}

func (h *heartbeat) beat() {
	select {
	case h.slots <- struct{}{}:
		defer h.slots.release()
	case <-h.stopped:
		return
	}
	next := time.Now().Add(h.interval)
	h.send()
	h.unlessStopped(func() { h.timer.Reset(time.Until(next)) })
}

// stop ends the heartbeats and waits for any heartbeat in flight. Otherwise that heartbeat could
// reach the broker after the message was released, and hide the message from other workers.
func (h *heartbeat) stop() {
	h.unlessStopped(func() {
		h.timer.Stop()
		h.timer = nil
		close(h.stopped)
	})
	h.inFlight.Wait()
}

func (h *heartbeat) unlessStopped(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.timer != nil {
		f()
	}
}
