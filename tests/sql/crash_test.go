package integration

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// workerVariable holds the address of a database. It makes the test binary run a worker.
const workerVariable = "KVONCE_TEST_SQL_WORKER"

// redeliveries returns what a broker delivers after a crash.
func redeliveries() *queue {
	q := newQueue()
	q.redelivered = true
	q.publish(payments(6)...)
	return q
}

// runCrashingWorker kills its process in the middle of the transaction of payment 3.
func runCrashingWorker(settings string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var a address
	if err := json.Unmarshal([]byte(settings), &a); err != nil {
		return err
	}
	connector, err := a.connector()
	if err != nil {
		return err
	}
	inbox, err := sqlinbox.Open(ctx, sql.OpenDB(connector), a.Dialect, consumer)
	if err != nil {
		return err
	}
	return inbox.Run(ctx, redeliveries(), creditThen(func(_ *sql.Tx, m client.Message) error {
		if m.Key != payment(3).Key {
			return nil
		}
		self, err := os.FindProcess(os.Getpid())
		err = errors.Join(err, self.Kill())
		time.Sleep(patience)
		return err
	}))
}

func TestCrashingMessageIsIsolated(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		settings, err := json.Marshal(b.address)
		require.NoError(t, err)
		for range 4 { // one crash among other messages, and three alone
			worker := exec.CommandContext(t.Context(), os.Args[0])
			worker.Env = append(os.Environ(), workerVariable+"="+string(settings))
			output, err := worker.CombinedOutput()
			require.EqualError(t, err, "signal: killed", "%s", output)
		}
		q := b.consume(b.open(), redeliveries(), credit)
		requireDeadLetters(t, q, client.ErrCrashesExhausted)
		b.requireBalances(payment(0), payment(1), payment(2), payment(4), payment(5))
	})
}

func TestLiveWorkersDoNotBlameEachOther(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var calls atomic.Int64
		handler := creditThen(func(*sql.Tx, client.Message) error {
			if calls.Add(1) > 40 {
				return nil
			}
			time.Sleep(20 * time.Millisecond) // The other copies wait for this transaction.
			return client.RetryLater(errors.New("not yet"))
		})
		queues := []*queue{newQueue(), newQueue(), newQueue(), newQueue()}
		for _, q := range queues {
			q.redelivered = true
			q.publish(payment(0))
			b.start(b.openOn(b.connect(b.address)), q, handler)
		}
		for _, q := range queues {
			b.await("the acknowledgement", q.drained)
			requireDeadLetters(t, q)
		}
		b.requireBalances(payment(0))
	})
}

func TestSlowAttemptWithdrawsItsLoss(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		q := newQueue()
		q.redelivered = true
		q.publish(payment(0))
		inbox := b.open(sqlinbox.WithBackoff(time.Hour, time.Hour))
		b.start(inbox, q, creditThen(func(*sql.Tx, client.Message) error {
			_, err := b.db.Exec("UPDATE kvonce_inbox_failures SET running = NULL, lost = lost + 1") // as another worker would
			return errors.Join(err, errors.New("no"))
		}))
		b.await("a failure", func() bool { return b.observed("handler_failed") == 1 })
		require.Zero(t, b.number("SELECT lost FROM kvonce_inbox_failures"))
	})
}
