package kvsmq_test

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/kvsmq"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// payment is one message whose handler increments the key name.
type payment struct {
	*fixture
	client     *client.Client
	name       string
	deliveries atomic.Int64
	stalled    atomic.Bool
}

var redeliveries = map[string]func(*payment){
	"handler-outlasts-timeout": func(p *payment) {
		p.loseRequest.Store(http.MethodPut)
		p.stalled.Store(true)
		defer p.stalled.Store(false)
		p.startWorker()
		p.waitFor(func() bool { return p.deliveries.Load() > 0 })
		p.startWorker()
		p.waitForRedelivery()
	},
	"lost-delete": func(p *payment) {
		p.loseRequest.Store(http.MethodDelete)
		p.startWorker()
		p.waitFor(func() bool { return p.charges() == "1" })
		p.startWorker()
		p.waitForRedelivery()
	},
	"restart-before-delete": func(p *payment) {
		p.deny.Store(http.MethodDelete)
		p.ErrorContains(p.run(), "AccessDenied")
		p.Equal("1", p.charges())
		p.deny.Store("")
		p.startWorker()
	},
	"resend": func(p *payment) {
		p.startWorker()
		p.waitFor(func() bool { return p.count("payments") == 0 })
		p.fill("payments", 1)
	},
}

func TestRedeliveriesChargeOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c, err := client.Open(t.Context(), client.WithEndpoints(clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()...))
	require.NoError(t, err)
	defer c.Close(t.Context())
	var running sync.WaitGroup
	for name, redeliver := range redeliveries {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				p := &payment{fixture: newFixture(t), client: c, name: name}
				t.Cleanup(func() { p.Equal("1", p.charges()) }) // after the workers have stopped
				p.config.Key = func(kvsmq.Message) (string, error) {
					p.deliveries.Add(1)
					return "order-9527/payment", nil
				}
				p.fill("payments", 1)
				redeliver(p)
				p.loseRequest.Store("")
				p.waitForRedelivery()
				p.waitFor(func() bool { return p.count("payments") == 0 })
				p.Zero(p.count("dead"))
			})
		})
	}
	running.Wait()
}

func (p *payment) run() error {
	return p.client.Consumer(p.name).Run(p.ctx, kvsmq.NewSource(p.config), func(_ context.Context, w *client.Work) ([]byte, error) {
		for p.stalled.Load() {
			time.Sleep(50 * time.Millisecond)
		}
		w.Txn.Then(client.OpIncrement(p.name, 1))
		return nil, nil
	})
}

func (p *payment) startWorker() {
	var worker sync.WaitGroup
	worker.Go(func() { assert.NoError(p.t, p.run()) })
	p.t.Cleanup(worker.Wait)
}

func (p *payment) charges() string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	entry, _ := p.client.Get(ctx, p.name)
	return string(entry.Value)
}

func (p *payment) waitFor(condition func() bool) {
	p.Eventually(condition, 3*time.Minute, 50*time.Millisecond)
}

func (p *payment) waitForRedelivery() { p.waitFor(func() bool { return p.deliveries.Load() > 1 }) }
