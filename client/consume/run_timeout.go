package consume

import (
	"context"
	"sync/atomic"
	"time"
)

// sharingPeriod is how long calls get the same context.
const sharingPeriod = 100 * time.Millisecond

// sharedTimeout saves a context and a timer for each message. A call gets its full timeout, and at
// most sharingPeriod more.
type sharedTimeout struct{ latest atomic.Pointer[sharedContext] }

type sharedContext struct {
	context.Context
	cancel  context.CancelFunc // not called, because the context ends with its deadline or its parent
	created time.Time
}

// get must always be called with the same arguments.
func (s *sharedTimeout) get(parent context.Context, timeout time.Duration) context.Context {
	c := s.latest.Load()
	if c == nil || time.Since(c.created) > sharingPeriod {
		c = &sharedContext{created: time.Now()}
		c.Context, c.cancel = context.WithTimeout(parent, timeout+sharingPeriod)
		s.latest.Store(c)
	}
	return c.Context
}
