// Package payment simulates consumers that read payments from a queue and charge customers. The
// consumers run as separate processes and are killed at every step of a payment. The queue then
// redelivers the message to other consumers.
package payment

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// lease is the duration of a consumer's lease on a payment.
	lease = 700 * time.Millisecond
	// idempotencyWindow is how long the bank retains an idempotency key. The window must be at
	// least twice the cluster's allowed clock skew, so the allowed skew must be set to 1 s.
	idempotencyWindow = 4 * time.Second
)

// endpointsEnv is the environment variable that makes a process run as a consumer. It holds the
// cluster's endpoints.
const endpointsEnv = "KVONCE_PAYMENT_ENDPOINTS"

// The steps of a payment. Before each step, a consumer reports to the queue and waits for
// permission to continue.
const (
	begin    = "begin"
	effect   = "effect"
	complete = "complete"
	abandon  = "abandon"
	ack      = "ack"
)

// message is a payment message that the queue delivers to a consumer.
type message struct {
	// Way is the payment method. The ways variable lists the possible values.
	Way, Key string
	// Closed makes the consumer act as if the bank were unavailable, and abandon the payment.
	Closed bool
}

// name returns the payment's unique name. It is also the key of the counter that records how often
// the payment took effect in the cluster.
func (m *message) name() string { return m.Way + "/" + m.Key }

// The payment methods: an atomic transaction in the cluster, a transaction under a lease, and an
// external charge at the bank.
const (
	atOnce = "at-once"
	leased = "leased"
	atBank = "at-bank"
)

var ways = []string{atOnce, leased, atBank}

// report is a message from a consumer to the queue. Exactly one of the fields Step, Charge, Call
// and Answer is set. The consumer continues once the queue replies with a line.
type report struct {
	// Step is the step that the consumer is about to perform.
	Step string `json:",omitempty"`
	// Charge is the idempotency key of a charge request to the bank.
	Charge string `json:",omitempty"`
	// Call is a completed call to the cluster, with wall-clock timestamps.
	Call *history.Operation `json:",omitempty"`
	// Answer is the consumer's decision about the message, and Delay is the requested redelivery
	// delay.
	Answer string        `json:",omitempty"`
	Delay  time.Duration `json:",omitempty"`
}

// The values of report.Answer.
const (
	acked        = "acked"
	retryLater   = "again"
	deadLettered = "dead letter"
)

// consumer is a process that reads payments from standard input, handles them one at a time, and
// writes reports to standard output.
type consumer struct {
	in    chan json.RawMessage
	out   *json.Encoder
	fence uint64 // fencing token of the most recent grant
}

// Main runs this process as a consumer if it was started by a Queue. In that case Main never
// returns. A program that uses a Queue must call Main first.
func Main() {
	endpoints := os.Getenv(endpointsEnv)
	if endpoints == "" {
		return
	}
	c := &consumer{in: make(chan json.RawMessage), out: json.NewEncoder(os.Stdout)}
	go c.read()
	if err := c.run(context.Background(), strings.Split(endpoints, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "consumer:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// read forwards the queue's messages to c.in. It exits the process when standard input closes, even
// if the consumer is blocked on an unavailable cluster.
func (c *consumer) read() {
	for in := json.NewDecoder(os.Stdin); ; {
		var line json.RawMessage
		if in.Decode(&line) != nil {
			os.Exit(0)
		}
		c.in <- line
	}
}

func (c *consumer) run(ctx context.Context, endpoints []string) error {
	k, err := client.Open(ctx, client.WithEndpoints(endpoints...), client.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return err
	}
	observed := client.WithObserver(c.observe)
	consumers := map[string]*client.Consumer{
		atOnce: k.Consumer(atOnce, observed, client.WithoutLease()),
		leased: k.Consumer(leased, observed, client.WithLease(lease)),
		atBank: k.Consumer(atBank, observed, client.WithLease(lease), client.WithExternal(idempotencyWindow)),
	}
	for line := range c.in {
		var m message
		if err := json.Unmarshal(line, &m); err != nil {
			return err
		}
		c.send(report{Step: begin})
		// The result reaches the queue through the message's Delivery field.
		_, _ = consumers[m.Way].Handle(ctx, client.Message{Key: m.Key, Body: []byte("USD 100"), Delivery: c}, c.pay(m))
	}
	return nil
}

// pay returns the handler for a payment.
func (c *consumer) pay(m message) client.Handler {
	return func(ctx context.Context, w *client.Work) ([]byte, error) {
		if m.Closed {
			c.send(report{Step: abandon})
			return nil, client.NotSent(errors.New("the bank is closed"))
		}
		c.send(report{Step: effect})
		switch {
		case ctx.Err() != nil:
			return nil, client.NotSent(context.Cause(ctx))
		case m.Way == atBank:
			c.send(report{Charge: w.Grant.IdempotencyKey()})
		default:
			w.Txn.Then(client.OpIncrement(m.name(), 1))
		}
		c.send(report{Step: complete})
		return []byte("paid"), nil
	}
}

// observe reports a cluster call to the queue. The recorded operation's Number field is the fencing
// token that the call used, regardless of the response.
func (c *consumer) observe(d client.Decision) {
	if d.Status == "granted" {
		c.fence = d.Fence
	}
	now := time.Now()
	op := history.Operation{Kind: history.Kind(d.Call), Outcome: history.Outcome(d.Outcome.String()), Code: d.Status, Number: int64(c.fence),
		Replayed: d.Status == "duplicate", Start: now.Add(-d.Elapsed).UnixNano(), End: now.UnixNano()}
	c.send(report{Call: &op})
}

// Ack, Retry and DeadLetter implement client.Delivery by reporting the decision to the queue.
func (c *consumer) Ack() error {
	c.send(report{Step: ack})
	c.send(report{Answer: acked})
	return nil
}

func (c *consumer) Retry(delay time.Duration) error {
	c.send(report{Answer: retryLater, Delay: delay})
	return nil
}

func (c *consumer) DeadLetter(error) error {
	c.send(report{Answer: deadLettered})
	return nil
}

// send sends a report to the queue and waits for permission to continue.
func (c *consumer) send(r report) {
	if c.out.Encode(r) != nil {
		os.Exit(1)
	}
	<-c.in
}
