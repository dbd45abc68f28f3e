package kvrabbitmq

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func onFakeCluster(t *testing.T, name string, test func(*testing.T, *fakeCluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // Replaced connections close in the background.
			test(t, new(fakeCluster))
		})
	})
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func (c *fakeCluster) publisher(t *testing.T) func(topic string) error {
	p := NewPublisherWithOptions(c.dialer(), "", PublisherOptions{
		AllowUnroutable: func(sqloutbox.Event) bool { return true },
	})
	t.Cleanup(p.Close)
	return func(topic string) error { return p.Publish(within(t, 20*time.Second), sqloutbox.Event{Topic: topic}) }
}

// source sends dead letters through the first node, and subscribes on the second.
func (c *fakeCluster) source(t *testing.T, deadLetters string) *Source {
	config := testConfig("", "payments")
	config.Dial, config.DeadLetterQueue = c.dialer(), deadLetters
	source := NewSource(config)
	require.NoError(t, source.Open(t.Context(), consume.SourceConfig{Logger: slog.New(slog.DiscardHandler)}))
	t.Cleanup(func() { require.NoError(t, source.Close(context.Background())) })
	return source
}

func deadLetter(t *testing.T, source *Source) error {
	return source.subscription.settler(amqp.Delivery{}).DeadLetter(within(t, 20*time.Second), errPoison)
}

func failForTenMinutes(t *testing.T, attempt func() error) {
	for start := time.Now(); time.Since(start) < 10*time.Minute; time.Sleep(time.Second) {
		require.Error(t, attempt())
	}
}

func TestPublisherLeavesAFailedNode(t *testing.T) {
	onFakeCluster(t, "cut off", func(t *testing.T, c *fakeCluster) {
		publish := c.publisher(t)
		for node := range c {
			c[node].cutOff.Store(true)
			time.AfterFunc(19*time.Second, func() { _ = publish("unbound") })
			require.Error(t, publish("orders"))
			require.NoError(t, publish("orders"))
			c[node].cutOff.Store(false)
		}
	})
	onFakeCluster(t, "cut off without a replica", func(t *testing.T, c *fakeCluster) {
		publish := c.publisher(t)
		c[0].rejects.Store(true)
		for range 2 {
			require.ErrorIs(t, publish("orders"), errRejected)
			time.Sleep(15 * time.Second)
		}
		require.NoError(t, publish("orders"))
	})
	onFakeCluster(t, "cut off beside a silent queue", func(t *testing.T, c *fakeCluster) {
		publish := c.publisher(t)
		failForTenMinutes(t, func() error { return publish("silent") })
		c[(c.connections()-1)%3].cutOff.Store(true)
		require.Error(t, publish("orders"))
		require.NoError(t, publish("orders"))
	})
	onFakeCluster(t, "frozen", func(t *testing.T, c *fakeCluster) {
		c[0].frozen.Store(true)
		require.NoError(t, c.publisher(t)("orders"))
	})
}

func TestSourceLeavesACutOffNode(t *testing.T) {
	onFakeCluster(t, "dead letter", func(t *testing.T, c *fakeCluster) {
		source := c.source(t, "dead")
		c[0].cutOff.Store(true)
		require.Error(t, deadLetter(t, source))
		require.NoError(t, deadLetter(t, source))
	})
	onFakeCluster(t, "dead letter after the subscription has moved", func(t *testing.T, c *fakeCluster) {
		c[1].cutOff.Store(true)
		source := c.source(t, "dead")
		c[1].cutOff.Store(false)
		c[0].cutOff.Store(true)
		require.Error(t, deadLetter(t, source))
		require.NoError(t, deadLetter(t, source))
	})
	onFakeCluster(t, "at startup", func(t *testing.T, c *fakeCluster) {
		c[1].cutOff.Store(true)
		c.source(t, "dead")
		require.True(t, c[2].subscribed.Load())
	})
	onFakeCluster(t, "idle", func(t *testing.T, c *fakeCluster) {
		source := c.source(t, "dead")
		for _, cutOff := range []bool{false, true} {
			c[1].cutOff.Store(cutOff)
			_, err := source.Receive(within(t, 80*time.Second), 1)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, cutOff, c[2].subscribed.Load())
		}
	})
}

func TestIdleSourceAddsNoConsumer(t *testing.T) {
	for name, checks := range map[string]int{"accepted": 2, "refused": 1, "no free channel": 0} {
		onFakeCluster(t, name, func(t *testing.T, c *fakeCluster) {
			c[1].refusesChecks.Store(name == "refused")
			if name == "no free channel" {
				c[1].maxChannels.Store(1)
			}
			source := c.source(t, "dead")
			var log strings.Builder
			source.subscription.logger = slog.New(slog.NewTextHandler(&log, nil))
			_, err := source.Receive(within(t, 59*time.Second), 1)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, name != "accepted", strings.Contains(log.String(), "cannot detect"))
			require.EqualValues(t, 1, c[1].consumers.Load())
			require.EqualValues(t, checks, c[1].checks.Load())
			require.EqualValues(t, 2, c.connections())
		})
	}
	onFakeCluster(t, "no majority", func(t *testing.T, c *fakeCluster) {
		source := c.source(t, "dead")
		var log strings.Builder
		source.logger = slog.New(slog.NewTextHandler(&log, nil))
		for node := range c {
			c[node].cutOff.Store(true)
			time.AfterFunc(10*time.Minute, func() { c[node].cutOff.Store(false) })
		}
		_, err := source.Receive(within(t, 11*time.Minute), 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, source.subscription.alive.Err())
		require.EqualValues(t, 2, c[0].consumers.Load()+c[1].consumers.Load()+c[2].consumers.Load())
		firstWarning, _, _ := strings.Cut(log.String(), "\n")
		require.Contains(t, firstWarning, "majority")
	})
}

func TestSourceAtItsUsersChannelLimitReconnectsOnce(t *testing.T) {
	onFakeCluster(t, "idle", func(t *testing.T, c *fakeCluster) {
		source := c.source(t, "dead")
		var log strings.Builder
		source.subscription.logger = slog.New(slog.NewTextHandler(&log, nil))
		source.logger = source.subscription.logger
		for node := range c {
			c[node].limitsUser.Store(true)
		}
		_, err := source.Receive(within(t, 5*time.Minute), 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, source.subscription.alive.Err())
		require.EqualValues(t, 3, c.connections())
		require.Contains(t, log.String(), "cannot detect")
		require.NotContains(t, log.String(), "majority")

		for node := range c {
			c[node].limitsUser.Store(false)
		}
		source.subscription.abort(errors.New("the broker has restarted"))
		_, err = source.Receive(within(t, 20*time.Second), 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.EqualValues(t, 1, c[0].checks.Load()+c[1].checks.Load()+c[2].checks.Load(), "a later connection checks")
	})
}

func TestIdleSourceChecksMoreRarelyUntilItsNextDelivery(t *testing.T) {
	onFakeCluster(t, "one delivery", func(t *testing.T, c *fakeCluster) {
		source, ctx := c.source(t, "dead"), within(t, 250*time.Second)
		go func() {
			for ctx.Err() == nil {
				_, _ = source.Receive(ctx, 1)
			}
		}()
		var times []int
		for second := 1; ctx.Err() == nil; second++ {
			time.Sleep(time.Second)
			synctest.Wait()
			if int(c[1].checks.Load()) > len(times) {
				times = append(times, second)
			}
			if second == 205 {
				source.subscription.ready <- new(amqp.Delivery)
			}
		}
		require.Equal(t, []int{10, 30, 70, 130, 190, 215, 235}, times)
	})
}

func TestNoReconnectLoop(t *testing.T) {
	const replacements = 5 // with pauses of 30, 60, 120 and 240 s
	onFakeCluster(t, "alarm", func(t *testing.T, c *fakeCluster) {
		publish, source := c.publisher(t), c.source(t, "dead")
		c[0].alarm.Store(true)
		failForTenMinutes(t, func() error { return publish("orders") })
		failForTenMinutes(t, func() error { return deadLetter(t, source) })
		require.EqualValues(t, 3, c.connections())
	})
	onFakeCluster(t, "silent queue and a busy one", func(t *testing.T, c *fakeCluster) {
		publish := c.publisher(t)
		failForTenMinutes(t, func() error {
			time.AfterFunc(15*time.Second, func() { _ = publish("orders") })
			return publish("silent")
		})
		require.EqualValues(t, 1, c.connections())
	})
	onFakeCluster(t, "silent queue and a quiet one", func(t *testing.T, c *fakeCluster) {
		publish := c.publisher(t)
		failForTenMinutes(t, func() error {
			require.NoError(t, publish("orders"))
			return publish("silent")
		})
		require.EqualValues(t, 1+replacements, c.connections())
	})
	onFakeCluster(t, "only a silent queue", func(t *testing.T, c *fakeCluster) {
		source := c.source(t, "silent")
		failForTenMinutes(t, func() error { return deadLetter(t, source) })
		require.EqualValues(t, 2+replacements, c.connections())
	})
}

func TestDialerRejectsInvalidURLs(t *testing.T) {
	for _, urls := range [][]string{nil, {""}, {"amqp://user:secret@127.0.0.1:port"}} {
		_, err := Dialer(urls...)()
		require.True(t, isPermanent(err), err)
		require.NotContains(t, err.Error(), "secret")
	}
}
