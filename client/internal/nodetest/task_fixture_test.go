package nodetest

import (
	"context"
	"crypto/sha256"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// runTask lets a test make the attempts of one delivery, which the consumer loop would otherwise
// make.
type runTask struct {
	consumer *Consumer
	run      consume.Task
	// handler is that of the current attempt.
	handler Handler
}

// newRunTask returns a task of a consumer from forRun. The supervisor may be nil.
func newRunTask(c *Consumer, m Message, supervisor consume.Supervisor) *runTask {
	task := &runTask{consumer: c}
	store := testclient.StoreOf(c, func(ctx context.Context, w *Work) ([]byte, error) { return task.handler(ctx, w) })
	task.run = store.NewTask(m, supervisor)
	return task
}

func (task *runTask) attempt(ctx context.Context, h Handler) consume.Attempt {
	task.handler = h
	return task.run(ctx)
}

// runTask returns a task for the payment message, configured as Consumer.Run would configure it.
func (f *inboxFixture) runTask(name string, options ...ConsumerOption) *runTask {
	c := testclient.ForRun(f.Consumer(name, options...))
	require.NoError(f.t, preflight(f.t.Context(), c))
	return newRunTask(c, payment, nil)
}

// finish retries a task until its result is final.
func (f *inboxFixture) finish(task *runTask, h Handler) consume.Attempt {
	for range 200 {
		d := task.attempt(f.t.Context(), h)
		if d.Action != consume.ActionRetry && d.Action != consume.ActionWait {
			return d
		}
		<-time.After(d.Delay)
	}
	f.t.Fatal("the message is retried forever")
	return consume.Attempt{}
}

// preflight makes the checks with which Consumer.Run starts.
func preflight(ctx context.Context, c *Consumer) error { return testclient.StoreOf(c, nil).Check(ctx) }

func nameOf(c *Consumer) string { return testclient.StoreOf(c, nil).Consumer }

// fingerprint returns the default fingerprint of a message.
func fingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}
