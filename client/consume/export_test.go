package consume

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
)

const BrokerShutdownTimeout = brokerShutdownTimeout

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
