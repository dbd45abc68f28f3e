package kvservicebus_test

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/broker/kvservicebus"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestOpenNamesTheProblem(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	f.Create("ordered", servicebusdriver.Entity{RequiresSession: true})
	stranger := servicebusdriver.NewClient(t, strings.Replace(f.ConnectionString(), "dummy", "wrong", 1))
	f.send(payment("a"))
	for want, change := range map[string]func(*kvservicebus.Config){
		"Config.Client":                func(c *kvservicebus.Config) { c.Client = nil },
		"Config.Key":                   func(c *kvservicebus.Config) { c.Key = nil },
		"either Config.Queue":          func(c *kvservicebus.Config) { c.Topic, c.Subscription = "t", "s" },
		"Config.Subscription":          func(c *kvservicebus.Config) { c.Queue, c.Topic = "", "t" },
		"'missing' could not be found": func(c *kvservicebus.Config) { c.Queue = "missing" },
		"sessions are not supported":   func(c *kvservicebus.Config) { c.Queue = "ordered" },
		"credentials":                  func(c *kvservicebus.Config) { c.Client = stranger },
	} {
		config := f.config
		change(&config)
		var failure *consume.Error
		require.ErrorAs(t, kvservicebus.NewSource(config).Open(f.ctx, consume.SourceConfig{}), &failure, want)
		require.ErrorContains(t, failure, want)
		require.Equal(t, consume.CodeInvalidOption, failure.Code, want)
	}
	require.False(t, f.next(f.open(f.source())).Redelivered)
}

func TestSourceFailsIfTheQueueIsDeleted(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	source := f.open(f.source())
	f.Delete(queue)
	_, err := source.Receive(f.ctx, 1)
	require.ErrorContains(t, err, "could not be found")
}

func TestBodies(t *testing.T) {
	f, m := newFixture(t, servicebusdriver.Entity{}), payment("a")
	m.Body.Data = [][]byte{[]byte("two "), []byte("sections")}
	require.Equal(t, "two sections", string(f.deliver(m).Message.Body))
	for _, m.Body = range []azservicebus.AMQPAnnotatedMessageBody{{Sequence: [][]any{{"125"}}}, {Value: "125"}} {
		require.ErrorContains(t, f.deliver(m).Invalid, "Config.Prepare")
	}
	f.config.Prepare = func(m *azservicebus.ReceivedMessage, prepared *consume.Message) error {
		prepared.Body = []byte(m.RawAMQPMessage.Body.Value.(string))
		return nil
	}
	require.NoError(t, f.deliver(m).Invalid)
}

func TestSourceSurvivesAMessageThatPanicsTheSDK(t *testing.T) {
	f, m := newFixture(t, servicebusdriver.Entity{}), payment("unreadable")
	m.ApplicationProperties["DeadLetterReason"] = 7
	f.send(m)
	require.Equal(t, "next", f.deliver(payment("next")).Message.Key)
	f.requireCounts(2, 0)
}

func TestLostLockEndsOwnership(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	renewed, rejected := f.deliver(payment("a")), f.deliver(payment("b"))
	f.ExpireLocks()
	require.ErrorIs(t, renewed.Settler.Heartbeat(f.ctx), adapter.ErrNotHeld)
	require.ErrorIs(t, rejected.Settler.DeadLetter(f.ctx, consume.ErrInvalid), adapter.ErrNotHeld)
	require.Error(t, renewed.Ownership.Err())
	require.Error(t, rejected.Ownership.Err())
	f.requireCounts(2, 0)
	require.True(t, f.next(f.open(f.source())).Redelivered)
}

func TestRequestsSurviveFaults(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	subtests(t, map[string]func(*fixture, consume.Settler){
		"throttled completion": func(f *fixture, s consume.Settler) {
			f.Inject(servicebusdriver.Renew, servicebusdriver.Throttle)
			f.Inject(servicebusdriver.Complete, servicebusdriver.Throttle, servicebusdriver.Throttle)
			require.NoError(f.t, errors.Join(s.Heartbeat(f.ctx), s.Ack(f.ctx)))
			f.requireCounts(0, 0)
		},
		"throttled dead letter": func(f *fixture, s consume.Settler) {
			f.Inject(servicebusdriver.DeadLetter, servicebusdriver.Throttle)
			require.NoError(f.t, errors.Join(s.DeadLetter(f.ctx, consume.ErrInvalid), s.Heartbeat(f.ctx), s.Ack(f.ctx)))
			f.requireCounts(0, 1)
			require.Equal(f.t, "debits", f.next(f.open(f.source().DeadLetters())).Copy.Consumer)
		},
		"unconfirmed dead letter": func(f *fixture, s consume.Settler) {
			f.Inject(servicebusdriver.DeadLetter, servicebusdriver.LoseResponse)
			require.NoError(f.t, s.DeadLetter(f.ctx, consume.ErrInvalid))
			f.requireCounts(0, 1)
		},
		"message of an earlier connection": func(f *fixture, s consume.Settler) {
			f.Inject(servicebusdriver.Renew, servicebusdriver.LoseRequest)
			source := f.open(f.source())
			f.send(payment("b"))
			require.ErrorIs(f.t, f.next(source).Settler.Heartbeat(f.ctx), adapter.ErrNotHeld)
			f.send(payment("c"))
			current := f.next(source).Settler
			require.ErrorIs(f.t, s.Ack(f.ctx), adapter.ErrNotHeld)
			require.NoError(f.t, current.Ack(f.ctx), "the new connection must stay open")
		},
	}, func(t *testing.T, check func(*fixture, consume.Settler)) {
		f := newFixture(t, servicebusdriver.Entity{})
		check(f, f.deliver(payment("a")).Settler)
	})
}

func TestRedeliveriesChargeOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	// Each fault happens during the first charge.
	subtests(t, map[string]func(f *fixture, restart func()){
		"expired-lock":       func(f *fixture, _ func()) { f.ExpireLocks() },
		"lost-completion":    func(f *fixture, _ func()) { f.Inject(servicebusdriver.Complete, servicebusdriver.LoseRequest) },
		"resend-with-new-id": func(f *fixture, _ func()) { f.send(payment("order-1")) },
		"restart": func(f *fixture, restart func()) {
			f.Inject(servicebusdriver.Complete, servicebusdriver.LoseRequest)
			restart()
		},
	}, func(t *testing.T, fault func(*fixture, func())) {
		f := newFixture(t, servicebusdriver.Entity{LockDuration: 8 * time.Second, DuplicateDetection: true})
		c, err := client.Open(f.ctx, client.WithEndpoints(endpoints...))
		require.NoError(t, err)
		defer c.Close(f.ctx)
		var deliveries, charges atomic.Int32
		f.config.Prepare = func(*azservicebus.ReceivedMessage, *consume.Message) error {
			deliveries.Add(1)
			return nil
		}
		f.send(payment("order-1"))
		ctx, stop := context.WithCancel(f.ctx)
		var worker sync.WaitGroup
		worker.Go(func() {
			for ctx.Err() == nil && !t.Failed() {
				run, restart := context.WithCancel(ctx)
				consumer := c.Consumer(filepath.Base(t.Name()), client.WithExternal(time.Hour))
				assert.NoError(t, consumer.Run(run, f.source(), func(context.Context, *client.Work) ([]byte, error) {
					if charges.Add(1) == 1 {
						fault(f, restart)
					}
					return nil, nil
				}))
				restart()
			}
		})
		assert.Eventually(t, func() bool {
			active, _ := f.Counts(queue)
			return active == 0
		}, 2*time.Minute, 20*time.Millisecond)
		stop()
		worker.Wait()
		f.requireCounts(0, 0)
		require.Greater(t, deliveries.Load(), int32(1))
		require.EqualValues(t, 1, charges.Load())
	})
}
