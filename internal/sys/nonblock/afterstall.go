package nonblock

import (
	"sync/atomic"
	"time"
)

// AfterStall calls stalled in its own goroutine unless stop is called within the limit. It waits in two
// halves, so that a suspension of the process or its virtual machine uses up at most one. A single timer
// would fire on resumption, before the watched operation could return.
func AfterStall(limit time.Duration, stalled func()) (stop func()) {
	var stopped atomic.Bool
	firstHalf := time.AfterFunc(limit/2, func() {
		time.AfterFunc(limit-limit/2, func() {
			if !stopped.Load() {
				stalled()
			}
		})
	})
	return func() {
		stopped.Store(true)
		firstHalf.Stop()
	}
}
