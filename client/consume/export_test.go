package consume

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
)

const BrokerShutdownTimeout = brokerShutdownTimeout

// MoveSuspectTurnIntoBubble lets virtual time pass while one consumer's suspect waits for another's.
// The test must not be parallel.
func MoveSuspectTurnIntoBubble(t *testing.T) {
	original := processSuspectTurn
	processSuspectTurn = make(semaphore, 1)
	t.Cleanup(func() { processSuspectTurn = original })
}

// RunWithoutLeaks is like Run, and checks that the loop has no pending message afterwards.
func RunWithoutLeaks(ctx context.Context, t *testing.T, s Store, source Source, options ...RunOption) error {
	config, err := newRunConfig(options)
	if !assert.NoError(t, err) {
		return err
	}
	r := newRunner(s, config)
	err = r.run(ctx, source)
	assert.Empty(t, r.pending.queues)
	assert.Zero(t, [...]int{r.pending.count, r.pending.bytes, r.pending.runnable})
	return err
}
