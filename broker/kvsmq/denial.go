package kvsmq

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// denialGrace is how long an open source retries a denial that may be temporary.
const denialGrace = time.Minute

// denials tracks how long SMQ has been denying one action. Only time can distinguish a missing
// permission from a token that is renewed late, or from a brief denial with an unknown code.
type denials struct {
	mu          sync.Mutex
	first, last time.Time
}

func (d *denials) isPermanent(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.remedy() == "" {
		return false
	}
	if remedies[e.Code] != "" && !e.tokenRejected {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.last) > denialGrace {
		d.first = time.Now()
	}
	d.last = time.Now()
	return d.last.Sub(d.first) > denialGrace
}

func (d *denials) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last = time.Time{}
}

// newBatcher returns a batcher that gives up on a lasting denial.
func newBatcher[T any](request func(context.Context, []T) ([]error, error), size int) *adapter.Batcher[T] {
	var denied denials
	return adapter.NewBatcher(func(ctx context.Context, items []T) ([]error, error) {
		results, err := request(ctx, items)
		if err == nil && errors.Join(results...) == nil {
			denied.reset()
		}
		return results, err
	}, size, denied.isPermanent)
}
