package clienttest_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/clienttest"
)

// failureRecorder is a testing.TB that records failures instead of failing the test.
type failureRecorder struct {
	testing.TB
	mu       sync.Mutex
	failures []string
}

func (j *failureRecorder) Errorf(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.failures = append(j.failures, fmt.Sprintf(format, args...))
}

func TestTwiceHelper(t *testing.T) {
	var calls atomic.Int32
	acked := func(r client.Receipt) clienttest.Handle {
		return func(_ context.Context, m client.Message) (client.Receipt, error) { return r, m.Delivery.Ack() }
	}
	for name, test := range map[string]struct {
		handle  clienttest.Handle
		failure string
	}{
		"processed once":       {acked(client.Receipt{Duplicate: true}), ""},
		"processed every time": {acked(client.Receipt{}), `message "m" was processed 4 times`},
		"different results": {func(_ context.Context, m client.Message) (client.Receipt, error) {
			return client.Receipt{Duplicate: true, Result: fmt.Append(nil, calls.Add(1))}, m.Delivery.Ack()
		}, `message "m" returned different results`},
		"stale": {func(_ context.Context, m client.Message) (client.Receipt, error) {
			return client.Receipt{}, errors.Join(m.Delivery.Ack(), client.ErrStale)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			j := &failureRecorder{TB: t}
			clienttest.Twice(j, test.handle, client.Message{Key: "m"})
			if test.failure == "" {
				require.Empty(t, j.failures)
			} else {
				require.Contains(t, fmt.Sprint(j.failures), test.failure)
			}
		})
	}
}

// If a message is never acknowledged, Twice reports only that failure and skips the second round of
// deliveries.
func TestTwiceHelperReportsUnacknowledgedMessage(t *testing.T) {
	for failure, handle := range map[string]clienttest.Handle{
		`message "m" was dead-lettered: what is this?`: func(_ context.Context, m client.Message) (client.Receipt, error) {
			return client.Receipt{}, m.Delivery.DeadLetter(errors.New("what is this?"))
		},
		`message "m" cannot be handled: INVALID_OPTION (outcome not_applied)`: func(context.Context, client.Message) (client.Receipt, error) {
			return client.Receipt{}, &client.Error{Code: client.CodeInvalidOption, Outcome: client.NotApplied}
		},
		`message "m" was not acknowledged: Delivery.Ack was never called; call it or use Consumer.Handle`: func(context.Context, client.Message) (client.Receipt, error) {
			return client.Receipt{}, nil
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			j := &failureRecorder{TB: t}
			clienttest.Twice(j, handle, client.Message{Key: "m"})
			require.Equal(t, []string{failure, failure}, j.failures)
		})
	}
}

func TestTwiceHelperRedeliversWhenHandlerRequestsRetry(t *testing.T) {
	var calls atomic.Int32
	clienttest.Twice(t, func(_ context.Context, m client.Message) (client.Receipt, error) {
		if calls.Add(1) <= 5 {
			return client.Receipt{}, m.Delivery.Retry(time.Hour)
		}
		return client.Receipt{Duplicate: true}, m.Delivery.Ack()
	}, client.Message{Key: "m"})
	require.EqualValues(t, 9, calls.Load())
}
