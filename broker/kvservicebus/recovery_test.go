package kvservicebus_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/broker/kvservicebus"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestSourceSurvivesADetachedLink(t *testing.T) {
	subtests(t, map[string]amqp.Symbol{
		"idle": "amqp:link:detach-forced", "unauthorized": "amqp:unauthorized-access",
		"disabled": "com.microsoft:entity-disabled", "busy": "com.microsoft:server-busy",
		"not allowed": "amqp:not-allowed", "not found": "amqp:not-found",
	}, func(t *testing.T, condition amqp.Symbol) {
		f := newFixture(t, servicebusdriver.Entity{})
		source := f.open(f.source())
		f.Detach(queue, condition)
		f.send(payment("a"))
		require.NoError(t, f.next(source).Settler.Ack(f.ctx))
	})
}

func TestConnectionThatIsClosedAsNotAllowedIsReplaced(t *testing.T) {
	subtests(t, map[string]func(*fixture){
		"source": func(f *fixture) {
			f.send(payment("a"))
			source := f.open(f.source())
			f.CloseConnections("amqp:not-allowed")
			require.NoError(f.t, f.next(source).Settler.Ack(f.ctx))
		},
		"replay": func(f *fixture) {
			f.deadLetter(payment("a"))
			replay := f.open(f.source().DeadLetters())
			f.CloseConnections("amqp:not-allowed")
			require.NoError(f.t, f.next(replay).Settler.Ack(f.ctx))
		},
		"publisher": func(f *fixture) {
			publish, e := kvservicebus.NewPublisher(f.config.Client), sqloutbox.Event{Key: "a", Topic: queue}
			require.NoError(f.t, publish(f.ctx, e))
			f.CloseConnections("amqp:not-allowed")
			err := publish(f.ctx, e)
			for retries := 5; err != nil && retries > 0; retries-- {
				err = publish(f.ctx, e)
			}
			require.NoError(f.t, err)
		},
	}, func(t *testing.T, check func(*fixture)) { check(newFixture(t, servicebusdriver.Entity{})) })
}

func TestIdleLinkIsReplacedUnlessItHoldsALock(t *testing.T) {
	slow.Test(t)
	subtests(t, map[string]bool{"holding": true, "settled": false}, func(t *testing.T, holding bool) {
		f := newFixture(t, servicebusdriver.Entity{LockDuration: 5 * time.Minute})
		var log lockedbuffer.Buffer
		source := f.source().WithIdleWait(time.Second)
		require.NoError(t, source.Open(f.ctx, consume.SourceConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))}))
		receive := func(polls int) (envelopes []consume.Envelope) {
			for err := error(nil); len(envelopes) == 0 && polls > 0; polls-- {
				envelopes, err = source.Receive(f.ctx, 1)
				require.NoError(t, err)
			}
			return envelopes
		}
		f.send(payment("first"))
		first := receive(60)
		require.Len(t, first, 1)
		if !holding {
			require.NoError(t, first[0].Settler.Ack(f.ctx))
		}
		require.Empty(t, receive(1))
		require.NotContains(t, log.String(), "WARN")

		f.DetachSilently(queue)
		f.send(payment("available"))
		if holding {
			require.Empty(t, receive(2), "closing the link could lose the lock")
			require.Contains(t, log.String(), "once its locks have ended")
			return
		}
		require.Len(t, receive(20), 1)
	})
}

func TestUnreadableMessageDoesNotBlockItsBatch(t *testing.T) {
	f, m := newFixture(t, servicebusdriver.Entity{LockDuration: 300 * time.Millisecond, MaxDeliveryCount: 1000}), payment("a")
	m.ApplicationProperties["DeadLetterReason"] = nil
	f.send(m)
	f.send(payment("healthy"))
	source := f.open(f.source())
	envelopes, err := source.Receive(f.ctx, 2)
	require.NoError(t, err)
	require.Equal(t, "healthy", envelopes[0].Message.Key)
}

func TestOnlyOneSettlementWaitsForALostLink(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	f := newFixture(t, servicebusdriver.Entity{LockDuration: 5 * time.Minute})
	source := f.open(f.source())
	acks := make([]func(context.Context) error, 50) // Their timeouts together would outlast f.ctx.
	for i := range acks {
		f.send(payment("a"))
		acks[i] = f.next(source).Settler.Ack
	}
	f.Inject(servicebusdriver.Complete, servicebusdriver.LoseRequest)
	for _, ack := range acks {
		require.ErrorIs(t, ack(f.ctx), adapter.ErrNotHeld)
	}
}

type onWrite func()

func (f onWrite) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

func TestConcurrentRenewalsAttachOneLink(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	untilWarning, warned := context.WithCancel(f.ctx)
	defer warned()
	source := f.source()
	require.NoError(t, source.Open(f.ctx, consume.SourceConfig{Logger: slog.New(slog.NewTextHandler(onWrite(warned), nil))}))
	var renewals sync.WaitGroup
	for range 50 {
		f.send(payment("a"))
		s := f.next(source).Settler
		renewals.Go(func() {
			<-untilWarning.Done()
			_ = s.Heartbeat(f.ctx)
		})
	}
	f.Detach(queue, "amqp:link:detach-forced")
	_, err := source.Receive(untilWarning, 1)
	require.ErrorIs(t, err, context.Canceled)
	renewals.Wait()
	require.Equal(t, 1, f.Links(queue))
}

func TestExpiredRequests(t *testing.T) {
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	subtests(t, map[string]func(*fixture){
		"a publication names the likely causes": func(f *fixture) {
			err := kvservicebus.NewPublisher(f.config.Client)(expired, sqloutbox.Event{Topic: queue})
			require.ErrorContains(f.t, err, "unreachable")
		},
		"a dead letter awaits redelivery": func(f *fixture) {
			e := f.deliver(payment("a"))
			require.Error(f.t, e.Settler.DeadLetter(expired, consume.ErrInvalid))
			require.Error(f.t, e.Ownership.Err())
		},
		"a finished replay succeeds": func(f *fixture) {
			f.deadLetter(payment("a"))
			replay := f.open(f.source().DeadLetters())
			require.NoError(f.t, f.next(replay).Settler.Release(f.ctx))
			require.NoError(f.t, replay.Close(expired))
		},
	}, func(t *testing.T, check func(*fixture)) { check(newFixture(t, servicebusdriver.Entity{})) })
}

func TestReplayUnlocksALetterThatItReceivedTwice(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	f.deadLetter(payment("a"))
	f.deadLetter(payment("b"))
	replay := f.open(f.source().DeadLetters())
	stale := f.next(replay)
	f.ExpireLocks()
	require.NoError(t, f.next(replay).Settler.Release(f.ctx))
	require.NoError(t, stale.Settler.Release(f.ctx))
	require.NoError(t, replay.Close(f.ctx))
	require.Equal(t, "a", f.next(f.open(f.source().DeadLetters())).Message.Key)
}
