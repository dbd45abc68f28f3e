package node

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/clienttest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fakeDelivery records whether a message was acknowledged, retried or dead-lettered.
type fakeDelivery struct {
	acks  int
	delay time.Duration
	dead  error
}

func (q *fakeDelivery) Ack() error                      { q.acks++; return nil }
func (q *fakeDelivery) Retry(after time.Duration) error { q.delay = after; return nil }
func (q *fakeDelivery) DeadLetter(reason error) error   { q.dead = reason; return nil }

func newMessage(key, body string) client.Message { return client.Message{Key: key, Body: []byte(body)} }

func getString(t *testing.T, k *client.Client, key string) string {
	t.Helper()
	got, err := k.Get(t.Context(), key)
	if !errors.Is(err, client.ErrNotFound) {
		require.NoError(t, err)
	}
	return string(got.Value)
}

func (c *netCluster) deadLetters(consumer string) []*kvoncev1.DeadLetter {
	return c.call(&kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: &kvoncev1.InboxRead{
		Consumer: []byte(consumer), Kind: &kvoncev1.InboxRead_DeadLetters{DeadLetters: &kvoncev1.ListDeadLetters{Payloads: true}}}}}}}).
		GetRead().GetInbox().GetDeadLetters()
}

// debit is a payment handler. It subtracts 100 from the account, appends a ledger entry and returns
// a receipt.
func debit(_ context.Context, w *client.Work) ([]byte, error) {
	w.Txn.Then(client.OpIncrement("account", -100), client.OpAppend("book", []byte(w.Message.Key+";")))
	return []byte("receipt of " + w.Message.Key), nil
}

// A USD 100 payment that is redelivered many times is debited and recorded once, even though all
// nodes restart between deliveries. A message with the same key but different content is
// dead-lettered and does not affect the payment.
func TestPaymentIsDebitedOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	payment := newMessage("order-9527/payment", "USD 100")
	for round := range 3 {
		k := c.open() // a new client simulates a new process
		for delivery := range 10 {
			q := &fakeDelivery{}
			payment.Delivery = q
			r, err := k.Consumer("payments").Handle(t.Context(), payment, debit)
			require.NoError(t, err)
			require.Equal(t, round+delivery > 0, r.Duplicate)
			require.Equal(t, "receipt of order-9527/payment", string(r.Result))
			require.EqualValues(t, -100, r.Txn.Ops[0].Number, "the stored result")
			require.Equal(t, 1, q.acks)
		}
		for _, m := range c.nodes {
			require.NoError(t, c.halt(m))
		}
		c.start(c.nodes...)
		c.ready(c.nodes...)
	}
	k := c.open()
	q := &fakeDelivery{}
	other := newMessage(payment.Key, "USD 999")
	other.Delivery = q
	_, err := k.Consumer("payments").Handle(t.Context(), other, debit)
	require.ErrorIs(t, err, client.ErrConflict)
	require.Equal(t, client.NotApplied, client.OutcomeOf(err))
	require.ErrorIs(t, q.dead, client.ErrConflict)
	require.Equal(t, "-100", getString(t, k, "account"))
	require.Equal(t, "order-9527/payment;", getString(t, k, "book"))
	letters := c.deadLetters("payments")
	require.Len(t, letters, 1)
	require.Equal(t, "USD 999", string(letters[0].Payload))
}

func TestConsumer(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	for name, test := range map[string]func(*testing.T, *client.Client){
		"duplicate deliveries":                      testDuplicateDeliveries,
		"in progress is never acked":                testInProgress,
		"expired lease":                             testTakeover,
		"extended lease":                            testExtension,
		"handler fails":                             testFailure,
		"handler rejects permanently":               testGiveUp,
		"external side effect with unknown outcome": testUncertain,
		"external request not sent":                 testNotSent,
		"external system without idempotency keys":  testWithoutKeys,
		"failed comparison":                         testCompare,
		"a stale message":                           testStale,
		"error from another message":                testErrorFromOtherMessage,
		"NotSent or GiveUp from a nested handler":   testNestedHandlerError,
		"an invalid lease":                          testLeaseTooLong,
	} {
		t.Run(name, func(t *testing.T) { test(t, k) })
	}
}

func testDuplicateDeliveries(t *testing.T, k *client.Client) {
	for name, options := range map[string][]client.ConsumerOption{
		"twice/plain":    nil,
		"twice/lease":    {client.WithLease(time.Minute)},
		"twice/external": {client.WithExternal(24 * time.Hour)},
	} {
		consumer := k.Consumer(name, options...)
		handle := func(ctx context.Context, m client.Message) (client.Receipt, error) {
			return consumer.Handle(ctx, m, func(_ context.Context, w *client.Work) ([]byte, error) {
				w.Txn.Then(client.OpIncrement(name, 1))
				return w.Message.Body, nil
			})
		}
		receipts := clienttest.Twice(t, handle, newMessage("a", "A"), newMessage("b", "B"))
		require.Equal(t, "B", string(receipts[1].Result))
		require.Equal(t, "2", getString(t, k, name))
	}
}

func testInProgress(t *testing.T, k *client.Client) {
	c := k.Consumer("in progress")
	g, _, err := c.Begin(t.Context(), newMessage("m", ""))
	require.NoError(t, err)
	q := &fakeDelivery{}
	again := newMessage("m", "")
	again.Delivery = q
	_, err = c.Handle(t.Context(), again, debit)
	require.ErrorIs(t, err, client.ErrInProgress)
	var msgErr *client.MessageError
	require.ErrorAs(t, err, &msgErr)
	require.WithinDuration(t, time.Now().Add(time.Minute), msgErr.Until, 20*time.Second)
	require.Equal(t, g.Fence(), msgErr.Fence)
	require.Zero(t, q.acks)
	require.Greater(t, q.delay, 30*time.Second)
	r, err := g.Complete(t.Context(), nil, client.RecordResult([]byte("done")))
	require.NoError(t, err)
	require.False(t, r.Duplicate)
	require.ErrorIs(t, g.Context().Err(), context.Canceled)
	_, done, err := c.Begin(t.Context(), again)
	require.NoError(t, err)
	require.Equal(t, "done", string(done.Result))
}

// A worker whose lease has expired cannot complete a message that another worker has taken over.
func testTakeover(t *testing.T, k *client.Client) {
	slow.Test(t)
	c := k.Consumer("takeover", client.WithLease(time.Second))
	slow, _, err := c.Begin(t.Context(), newMessage("m", ""))
	require.NoError(t, err)
	var next *client.Grant
	require.Eventually(t, func() bool {
		next, _, err = c.Begin(t.Context(), newMessage("m", ""))
		return err == nil
	}, testTimeout, 10*time.Millisecond)
	require.Greater(t, next.Fence(), slow.Fence())
	require.EqualValues(t, 2, next.Attempt())
	_, err = slow.Complete(t.Context(), k.Txn().Then(client.OpPut("takeover", nil)))
	require.ErrorIs(t, err, client.ErrFenced)
	require.Equal(t, client.NotApplied, client.OutcomeOf(err))
	<-next.Context().Done()
	_, err = next.Complete(t.Context(), nil)
	require.NoError(t, err, "completing works even after the lease expires")
	_, err = k.Get(t.Context(), "takeover")
	require.ErrorIs(t, err, client.ErrNotFound)
}

func testExtension(t *testing.T, k *client.Client) {
	slow.Test(t)
	const lease = 3 * time.Second
	c := k.Consumer("extension", client.WithLease(lease), client.WithExtension())
	_, err := c.Handle(t.Context(), newMessage("m", ""), func(ctx context.Context, _ *client.Work) ([]byte, error) {
		select {
		case <-time.After(lease * 3 / 2): // the work outlasts the lease
			return nil, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	})
	require.NoError(t, err)
}

func testFailure(t *testing.T, k *client.Client) {
	broken := errors.New("it broke")
	for name, options := range map[string][]client.ConsumerOption{"failure/plain": nil, "failure/lease": {client.WithLease(0)}} {
		c := k.Consumer(name, options...)
		q := &fakeDelivery{}
		m := newMessage("m", "")
		m.Delivery = q
		_, err := c.Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) { return nil, broken })
		require.ErrorIs(t, err, broken)
		require.Equal(t, client.NotApplied, client.OutcomeOf(err))
		_, err = c.Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) { panic("at the disco") })
		require.ErrorContains(t, err, "at the disco")
		require.Zero(t, q.acks)
		require.GreaterOrEqual(t, q.delay, time.Second, "the second failure")
		r, err := c.Handle(t.Context(), m, debit)
		require.NoError(t, err)
		require.False(t, r.Duplicate, "a failed message can be processed again")
		r, err = c.Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) { return nil, broken })
		require.NoError(t, err, "a completed message ignores the handler's error")
		require.True(t, r.Duplicate)
		require.Equal(t, 2, q.acks)
	}
}

func testGiveUp(t *testing.T, k *client.Client) {
	c := k.Consumer("give up")
	q := &fakeDelivery{}
	m := newMessage("m", "what is this?")
	m.Delivery = q
	_, err := c.Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) {
		return nil, client.GiveUp(errors.New("not a payment"))
	})
	require.ErrorIs(t, err, client.ErrDead)
	require.ErrorContains(t, q.dead, "not a payment")
	_, err = c.Handle(t.Context(), m, debit)
	require.ErrorIs(t, err, client.ErrDead)
	require.Zero(t, q.acks)
}

// A handler whose external side effect has an unknown outcome is never rerun automatically.
func testUncertain(t *testing.T, k *client.Client) {
	c := k.Consumer("uncertain", client.WithExternal(24*time.Hour))
	var runs atomic.Int32
	for range 3 {
		q := &fakeDelivery{}
		m := newMessage("m", "")
		m.Delivery = q
		_, err := c.Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) {
			runs.Add(1)
			return nil, errors.New("the bank doesn't answer")
		})
		require.ErrorIs(t, err, client.ErrUncertain)
		require.Equal(t, client.Unknown, client.OutcomeOf(err))
		require.Zero(t, q.acks)
		require.Equal(t, time.Minute, q.delay)
	}
	require.EqualValues(t, 1, runs.Load())
}

func testNotSent(t *testing.T, k *client.Client) {
	c := k.Consumer("not sent", client.WithExternal(24*time.Hour))
	var keys []string
	for range 2 {
		_, err := c.Handle(t.Context(), newMessage("m", ""), func(_ context.Context, w *client.Work) ([]byte, error) {
			keys = append(keys, w.Grant.IdempotencyKey())
			return nil, client.NotSent(errors.New("no connection"))
		})
		require.Equal(t, client.NotApplied, client.OutcomeOf(err))
	}
	require.Len(t, keys, 2)
	require.NotEmpty(t, keys[0])
	require.Equal(t, keys[0], keys[1], "every attempt has the same idempotency key")
}

// If the downstream system does not support idempotency keys, the work is never repeated
// automatically.
func testWithoutKeys(t *testing.T, k *client.Client) {
	c := k.Consumer("without keys", client.WithLease(time.Second), client.WithExternal(0))
	_, _, err := c.Begin(t.Context(), newMessage("m", "")) // the worker then crashes
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		g, _, err := c.Begin(t.Context(), newMessage("m", ""))
		require.Nil(t, g)
		return errors.Is(err, client.ErrUncertain)
	}, testTimeout, 10*time.Millisecond)
}

func testCompare(t *testing.T, k *client.Client) {
	c := k.Consumer("compare")
	reserve := func(record bool) (client.Receipt, error) {
		return c.Handle(t.Context(), newMessage("m", ""), func(_ context.Context, w *client.Work) ([]byte, error) {
			w.Txn.If(client.Exists("stock")).Then(client.OpIncrement("stock", -1)).Else(client.OpPut("sold out", nil))
			w.RecordFailed = record
			return nil, nil
		})
	}
	_, err := reserve(false)
	require.ErrorIs(t, err, client.ErrCompareFailed)
	_, err = k.Get(t.Context(), "sold out")
	require.ErrorIs(t, err, client.ErrNotFound, "the else branch is not applied")
	r, err := reserve(true)
	require.NoError(t, err)
	require.False(t, r.Txn.Succeeded)
	_, err = k.Get(t.Context(), "sold out")
	require.NoError(t, err)
}

func testStale(t *testing.T, k *client.Client) {
	c := k.Consumer("stale")
	newer, older := newMessage("price 2", "20"), newMessage("price 1", "10")
	newer.Entity, newer.Sequence, older.Entity, older.Sequence = "pear", 2, "pear", 1
	for _, m := range []client.Message{newer, older} {
		q := &fakeDelivery{}
		m.Delivery = q
		_, err := c.Handle(t.Context(), m, func(_ context.Context, w *client.Work) ([]byte, error) {
			w.Txn.Then(client.OpPut("price", w.Message.Body))
			return nil, nil
		})
		require.Equal(t, m.Sequence == 1, errors.Is(err, client.ErrStale))
		require.Equal(t, 1, q.acks)
	}
	require.Equal(t, "20", getString(t, k, "price"))
}

// A handler may return an error that concerns another message. The error must not be attributed to
// the message being handled, which must be redelivered.
func testErrorFromOtherMessage(t *testing.T, k *client.Client) {
	for name, options := range map[string][]client.ConsumerOption{"another/plain": nil, "another/lease": {client.WithLease(0)}} {
		for _, other := range []error{client.ErrStale, client.ErrConflict, client.ErrDead, client.ErrInvalid} {
			q := &fakeDelivery{}
			m := newMessage("m", "")
			m.Delivery = q
			_, err := k.Consumer(name, options...).Handle(t.Context(), m, func(context.Context, *client.Work) ([]byte, error) {
				return nil, fmt.Errorf("another message: %w", other)
			})
			require.ErrorIs(t, err, other)
			require.Positive(t, q.delay)
			require.Equal(t, fakeDelivery{delay: q.delay}, *q)
		}
	}
}

// A misconfigured consumer does not lose messages.
func testLeaseTooLong(t *testing.T, k *client.Client) {
	q := &fakeDelivery{}
	m := newMessage("m", "")
	m.Delivery = q
	_, err := k.Consumer("too long", client.WithLease(24*time.Hour)).Handle(t.Context(), m, debit)
	require.ErrorIs(t, err, client.ErrInvalid)
	require.Equal(t, fakeDelivery{delay: time.Second}, *q)
}

// A NotSent or GiveUp error from a nested handler does not apply to the outer message, whose side
// effect may already have happened.
func testNestedHandlerError(t *testing.T, k *client.Client) {
	payments, mails := k.Consumer("outer", client.WithExternal(24*time.Hour)), k.Consumer("inner")
	for _, wrap := range []func(error) error{client.NotSent, client.GiveUp} {
		paid := 0
		for range 2 {
			_, err := payments.Handle(t.Context(), newMessage(fmt.Sprintf("%p", wrap), ""), func(ctx context.Context, _ *client.Work) ([]byte, error) {
				paid++
				_, err := mails.Handle(ctx, newMessage("mail", ""), func(context.Context, *client.Work) ([]byte, error) {
					return nil, wrap(errors.New("no such address"))
				})
				return nil, fmt.Errorf("paid, but not told: %w", err)
			})
			require.ErrorIs(t, err, client.ErrUncertain)
		}
		require.Equal(t, 1, paid)
	}
}
