package kvrabbitmq

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// Each worker stops while it holds its prefetch and a backlog waits, as during a deployment.
func testCleanStopKeepsOrder(t *testing.T, f *fixture) {
	const workers, perWorker, prefetch = 6, 20, 100
	f.config.Prefetch = prefetch
	for _, queueType := range []string{"quorum", "classic"} {
		for _, standby := range []bool{true, false} {
			f.recreate(f.config.Queue, amqp.Table{"x-queue-type": queueType, "x-single-active-consumer": true})
			batch := make([]amqp.Publishing, workers*perWorker+2*prefetch)
			for i := range batch {
				batch[i] = keyed(strconv.Itoa(i))
			}
			f.publish(batch...)
			active := f.open()
			for next := 0; next < workers*perWorker; {
				for range perWorker {
					e := f.receive(active)
					require.Equal(t, strconv.Itoa(next), e.Message.Key, fmt.Sprint(queueType, ", standby: ", standby))
					require.NoError(t, e.Settler.Ack(f.context()))
					next++
				}
				active = f.replace(active, standby)
			}
			require.NoError(t, active.Close(f.context()))
		}
	}
}

// replace stops a worker. Its successor is either waiting already, or starts afterwards.
func (f *fixture) replace(active *Source, standby bool) (successor *Source) {
	if standby {
		successor = f.open()
	}
	require.NoError(f.t, active.Close(f.context()))
	if !standby {
		successor = f.open()
	}
	return successor
}

func TestSteadyTrafficDoesNotDelayAStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &subscription{session: &session{alive: t.Context()}, ready: make(chan *amqp.Delivery, 100)}
		deliveries, overLimit := make(chan amqp.Delivery), make(chan *amqp.Delivery, 100)
		stopped, stop := context.WithCancel(t.Context())
		stop()
		go s.screen(stopped, deliveries, overLimit)
		offer := func(m amqp.Delivery) (taken int) {
			for range 10 {
				time.Sleep(quietPeriod * 2 / 3)
				select {
				case deliveries <- m:
					taken++
				default:
				}
			}
			return taken
		}
		require.Equal(t, 10, offer(amqp.Delivery{Redelivered: true, Headers: amqp.Table{deliveryCountHeader: int64(16)}}))
		require.Equal(t, 1, offer(amqp.Delivery{}))
	})
}
