package kvsmq

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// denialGrace is how long an open source retries a denial that may be temporary.
const denialGrace = time.Minute

// denials tracks how long SMQ has been denying one action. Only time can distinguish a missing
// permission from a token that is renewed late, or from a brief denial with an unknown code.
type denials struct {
	mu    sync.Mutex
	first time.Time // of the denials since the last success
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
	if d.first.IsZero() {
		d.first = time.Now()
	}
	return time.Since(d.first) > denialGrace
}

func (d *denials) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.first = time.Time{}
}

// newBatcher returns a batcher that gives up on a lasting denial.
func newBatcher[T any](request func(context.Context, []T) ([]error, error), size int) *adapter.Batcher[T] {
	var denied denials
	return adapter.NewBatcher(func(ctx context.Context, items []T) ([]error, error) {
		results, err := request(ctx, items)
		if err == nil && !slices.ContainsFunc(results, isPermanent) {
			denied.reset()
		}
		return results, err
	}, size, denied.isPermanent)
}
