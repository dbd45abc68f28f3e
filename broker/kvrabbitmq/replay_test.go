package kvrabbitmq

import (
	"io"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

const defaultDeliveryLimit = 20

var debits = client.SourceConfig{Consumer: "debits"}

// addLetters publishes directly to the dead-letter queue.
func (f *fixture) addLetters(letters ...amqp.Publishing) {
	dead := *f
	dead.config.Queue = f.config.DeadLetterQueue
	dead.publish(letters...)
}

// peekAtLetter gets and requeues the first dead letter, as the management UI does.
func (f *fixture) peekAtLetter() {
	before, ok, err := f.channel.Get(f.config.DeadLetterQueue, false)
	require.NoError(f.t, err)
	require.True(f.t, ok, "the dead letter is lost")
	require.NoError(f.t, before.Reject(true))
	f.awaitReady(f.config.DeadLetterQueue, int(before.MessageCount)+1)
}

func (f *fixture) openReplay() client.Source {
	source := NewSource(f.config).DeadLetters()
	require.NoError(f.t, source.Open(f.context(), debits))
	return source
}

// replay calls settle for each dead letter, and returns their keys.
func (f *fixture) replay(settle func(client.Envelope)) (keys []string) {
	source := f.openReplay()
	for {
		envelopes, err := source.Receive(f.context(), 10)
		if err == io.EOF {
			require.NoError(f.t, source.Close(f.context()))
			return keys
		}
		require.NoError(f.t, err)
		for _, e := range envelopes {
			keys = append(keys, e.Message.Key)
			require.Less(f.t, len(keys), 100, "the replay does not end")
			settle(e)
		}
	}
}

func (f *fixture) leave(e client.Envelope)  { require.NoError(f.t, e.Settler.Release(f.context())) }
func (f *fixture) remove(e client.Envelope) { require.NoError(f.t, e.Settler.Ack(f.context())) }

// publishRouted publishes a message whose route and properties a dead letter cannot keep. A second
// queue, which it returns, also receives it. The returned delivery is the last that Prepare has
// seen.
func (f *fixture) publishRouted() (subscriber string, seen *amqp.Delivery) {
	subscriber, seen = f.config.Queue+"-audit", new(amqp.Delivery)
	f.config.Prepare = func(m amqp.Delivery, _ *client.Message) error {
		m.ConsumerTag, m.DeliveryTag, m.MessageCount = "", 0, 0
		*seen = m
		return nil
	}
	f.recreate(subscriber, amqp.Table{"x-queue-type": "classic"})
	require.NoError(f.t, f.channel.QueueBind(f.config.Queue, f.config.Queue+".*", "amq.topic", false, nil))
	require.NoError(f.t, f.channel.QueueBind(subscriber, subscriber, "amq.topic", false, nil))
	m := keyed("a")
	m.Headers["CC"], m.Headers["nested"] = []any{subscriber}, amqp.Table{"n": int16(1)}
	m.UserId, m.Expiration, m.MessageId, m.DeliveryMode = "admin", "3600000", "id", amqp.Persistent
	require.NoError(f.t, f.channel.Publish("amq.topic", f.config.Queue+".paid", false, false, m))
	return subscriber, seen
}

// requireRestored replays the only dead letter three times, and leaves it twice.
func (f *fixture) requireRestored(seen *amqp.Delivery, owner, reason string) {
	original := *seen
	require.Equal(f.t, "amq.topic", original.Exchange)
	var copies []client.DeadLetterCopy
	for _, settle := range []func(client.Envelope){f.leave, f.leave, f.remove} {
		require.Equal(f.t, []string{"a"}, f.replay(func(e client.Envelope) {
			require.Equal(f.t, original, *seen)
			require.Equal(f.t, f.config.Queue+".paid", e.Message.Topic)
			copies = append(copies, e.Copy)
			settle(e)
		}))
	}
	require.Empty(f.t, f.replay(f.remove))
	require.WithinDuration(f.t, time.Now(), copies[0].Time, time.Hour)
	for _, c := range copies {
		require.Equal(f.t, client.DeadLetterCopy{Consumer: owner, Reason: reason, Time: copies[0].Time, ID: "id"}, c)
	}
}

// requireForeign replays the only dead letter twice with another source queue.
func (f *fixture) requireForeign(owner string) {
	other := *f
	other.config.Queue, other.config.Prepare = "other", nil
	for range 2 {
		require.Len(f.t, other.replay(func(e client.Envelope) {
			require.Equal(f.t, owner, e.Copy.Consumer)
			f.leave(e)
		}), 1)
	}
}

func testReplayRestoresMessages(t *testing.T, f *fixture) {
	subscriber, seen := f.publishRouted()
	e := f.receive(f.open())
	require.NoError(t, e.Settler.DeadLetter(f.context(), errPoison))
	f.requireForeign("debits on queue " + f.config.Queue)
	f.requireRestored(seen, "debits", "bad payment")
	f.awaitReady(subscriber, 1)
}

func testReplayOfLettersMovedByTheBroker(t *testing.T, f *fixture) {
	f.recreate(f.config.Queue, amqp.Table{
		"x-delivery-limit": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f.config.DeadLetterQueue,
		"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
	})
	subscriber, seen := f.publishRouted()
	source := f.open()
	f.receive(source)
	require.NoError(t, source.Close(f.context()))
	f.awaitReady(f.config.DeadLetterQueue, 1)

	f.requireForeign("the consumer of queue " + f.config.Queue)
	f.requireRestored(seen, "", "")
	f.awaitReady(subscriber, 1)
}

func testReplayEndsAtTheInitialEnd(t *testing.T, f *fixture) {
	f.addLetters(keyed("a"), keyed("b"), keyed("c"))
	require.Equal(t, []string{"a", "b", "c"}, f.replay(func(e client.Envelope) {
		if e.Message.Key == "b" {
			f.addLetters(keyed("late"))
			f.remove(e)
		} else {
			f.leave(e)
		}
	}))
	require.Equal(t, []string{"a", "late", "c"}, f.replay(f.remove))
}

func testReplayWithPriorities(t *testing.T, f *fixture) {
	f.recreate(f.config.DeadLetterQueue, amqp.Table{"x-queue-type": "classic", "x-max-priority": 5})
	urgent := keyed("urgent")
	urgent.Priority = 5
	f.addLetters(keyed("a"), urgent, keyed("b"))
	require.Equal(t, []string{"urgent", "a", "b"}, f.replay(f.leave))
	f.awaitReady(f.config.DeadLetterQueue, 3)
}

// The dead-letter queue has the default delivery limit, and is full.
func testReplaysOutlastTheDeliveryLimit(t *testing.T, f *fixture) {
	f.recreate(f.config.DeadLetterQueue, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	f.addLetters(keyed("a"))
	f.addLetters(keyed("b")) // a quorum queue accepts one message over its limit
	for range defaultDeliveryLimit + 1 {
		require.Equal(t, []string{"a", "b"}, f.replay(f.leave))
	}
	// These replays settle nothing, as if the handler had crashed them.
	for range defaultDeliveryLimit + 1 {
		require.Len(t, f.replay(func(client.Envelope) {}), 2)
		f.awaitReady(f.config.DeadLetterQueue, 2)
	}
	require.ElementsMatch(t, []string{"a", "b"}, f.replay(f.remove))
}

func testReplayLosesItsConnection(t *testing.T, f *fixture) {
	f.addLetters(keyed("a"), keyed("b"))
	source := f.openReplay()
	held := f.receive(source)
	// Like the consumer timeout, an unknown delivery tag makes the broker close the channel.
	require.NoError(t, source.(*replaySource).channel.Ack(99, false))
	require.Error(t, f.awaitLoss(held))
	require.Error(t, held.Settler.Release(f.context()))
	_, err := source.Receive(f.context(), 1)
	require.ErrorContains(t, err, "run the replay again")
	require.ErrorContains(t, source.Close(f.context()), "unknown delivery tag")
	f.awaitReady(f.config.DeadLetterQueue, 2)
	require.Equal(t, []string{"a", "b"}, f.replay(f.remove))
}

func testReplayChecksPermissions(t *testing.T, f *fixture) {
	f.addLetters(keyed("a"))
	f.config.Dial = dialAs(f.addr, "reader")
	err := NewSource(f.config).DeadLetters().Open(f.context(), debits)
	conformance.RequireOpenError(t, err, client.CodeInvalidOption, "ACCESS_REFUSED")
	require.False(t, f.take(f.config.DeadLetterQueue).Redelivered)
}

func TestProducerTimestampNeverMakesALetterYounger(t *testing.T) {
	now := time.Now().UTC().Truncate(time.Second)
	hourAgo, dayAgo, future := now.Add(-time.Hour), now.Add(-24*time.Hour), now.AddDate(1, 0, 0)
	for _, test := range []struct{ stored, produced, want time.Time }{
		{stored: hourAgo, want: hourAgo},
		{stored: hourAgo, produced: dayAgo, want: dayAgo},
		{stored: dayAgo, produced: hourAgo, want: dayAgo},
		{stored: hourAgo, produced: time.Unix(0, 0), want: hourAgo},
		{produced: dayAgo, want: dayAgo},
		{produced: future},
		{},
	} {
		letter := amqp.Delivery{Timestamp: test.produced, Headers: amqp.Table{}}
		if !test.stored.IsZero() {
			letter.Headers[timestampHeader] = test.stored.Format(time.RFC3339)
		}
		require.Equal(t, test.want, Config{}.describeCopy(letter, debits).Time, "%+v", test)
	}
}

// The label decides the route, because x-death can date from before the message reached the source
// queue. A fanout exchange has no routing key, so the letter has no annotation for it.
func TestRestoreALetterFromRelease030(t *testing.T) {
	deaths := []any{amqp.Table{"queue": "delay", "exchange": "delays", "routing-keys": []any{"5s"}}}
	letter := amqp.Delivery{RoutingKey: "payments-dead", Headers: amqp.Table{
		"kvonce-consumer": "debits", "kvonce-reason": "bad", "kvonce-exchange": "shop", "x-death": deaths,
	}}
	config := Config{Queue: "payments"}
	require.Equal(t, amqp.Delivery{Exchange: "shop", Headers: amqp.Table{"x-death": deaths}}, config.restore(letter))
	require.Equal(t, client.DeadLetterCopy{Consumer: "debits", Reason: "bad"}, config.describeCopy(letter, debits))
}

func envelopeOf(config Config, letter amqp.Delivery) client.Envelope {
	return (&replaySource{session: &session{}, config: config, run: debits}).envelope(letter)
}

func TestReplayInventsNoKey(t *testing.T) {
	for field, key := range map[string]func(amqp.Delivery) string{
		"exchange":    func(m amqp.Delivery) string { return m.Exchange },
		"routing key": func(m amqp.Delivery) string { return m.RoutingKey },
		"user ID":     func(m amqp.Delivery) string { return m.UserId },
	} {
		config := Config{Key: func(m amqp.Delivery) (string, error) { return "p-" + key(m), nil }}
		letter := amqp.Delivery{RoutingKey: "payments-dead"}
		require.ErrorContains(t, envelopeOf(config, letter).Invalid, "original "+field)
		letter.Headers = config.renewedAnnotations(letter)
		require.ErrorContains(t, envelopeOf(config, letter).Invalid, "original "+field, "after a replay left it")
		letter.Headers[exchangeHeader] = "shop"
		require.NoError(t, envelopeOf(config, letter).Invalid)
	}
}

func TestLetterFromAnotherQueueIsAnotherConsumers(t *testing.T) {
	letter := amqp.Delivery{Headers: amqp.Table{"kvonce-consumer": "debits", "kvonce-queue": "refunds"}}
	require.Equal(t, "debits on queue refunds", Config{Queue: "payments"}.describeCopy(letter, debits).Consumer)
}

func TestReasonOfAnEarlierFailureIsIgnored(t *testing.T) {
	stored := time.Now().Add(-time.Hour)
	for moved, want := range map[time.Duration]string{-time.Minute: "bad", time.Minute: ""} {
		letter := amqp.Delivery{Headers: amqp.Table{
			"kvonce-consumer": "debits", "kvonce-reason": "bad", timestampHeader: stored.Format(time.RFC3339),
			deathHeader: []any{amqp.Table{"queue": "payments", "time": stored.Add(moved)}},
		}}
		require.Equal(t, want, Config{Queue: "payments"}.describeCopy(letter, debits).Reason)
	}
}
