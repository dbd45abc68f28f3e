package adapter

import (
	"context"
	"sync"
	"time"
)

// Cache shares a broker lookup among the events that need it at about the same time. It also keeps
// failures, so that retries do not multiply the requests.
type Cache[T any] struct {
	// Load must limit its own time. It outlives a caller that is cancelled, because others may wait.
	Load   func(ctx context.Context, key string) (T, error)
	MaxAge time.Duration

	lookups sync.Map // of *lookup[T]
}

type lookup[T any] struct {
	done  chan struct{}
	value T
	err   error
}

// Get returns the result of a recent or a new call of Load.
func (c *Cache[T]) Get(ctx context.Context, key string) (value T, err error) {
	stored, found := c.lookups.LoadOrStore(key, &lookup[T]{done: make(chan struct{})})
	l := stored.(*lookup[T])
	if !found {
		go func() {
			l.value, l.err = c.Load(context.WithoutCancel(ctx), key)
			time.AfterFunc(c.MaxAge, func() { c.lookups.Delete(key) })
			close(l.done)
		}()
	}
	select {
	case <-l.done:
		return l.value, l.err
	case <-ctx.Done():
		return value, ctx.Err()
	}
}
