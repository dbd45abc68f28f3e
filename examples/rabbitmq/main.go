// Command rabbitmq debits accounts for the payments in a RabbitMQ queue. Each payment is applied
// exactly once or copied to a dead-letter queue. Any number of instances can run.
//
// Declare the queues "payments" and "payments-dead" first. Then set this policy, without which a
// quorum queue drops a message after 20 redeliveries:
//
//	rabbitmqctl set_policy payments '^payments(-dead)?$' --apply-to quorum_queues \
//	  '{"delivery-limit": -1}'
//
// In case the policy is missing, the source dead-letters a payment before it reaches that limit.
//
// The producer sets the message-id property to the payment ID, and the body to JSON such as
// {"account": "alice", "cents": 125}.
//
// To recover rejected payments, run "kvclient inbox retry debits --all", and then this command with
// -replay.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os/signal"
	"strings"
	"syscall"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client"
)

func main() {
	urls := flag.String("rabbitmq", "amqp://127.0.0.1:5672/", "comma-separated `URLs` of the RabbitMQ nodes")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","), "comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "handle the dead letters once, instead of new payments")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *urls, strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, urls string, endpoints []string, replay bool) error {
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer closeClient(c)
	source := kvrabbitmq.NewSource(kvrabbitmq.Config{
		Dial:            kvrabbitmq.Dialer(strings.Split(urls, ",")...),
		Queue:           "payments",
		DeadLetterQueue: "payments-dead",
		Key:             func(m amqp.Delivery) (string, error) { return m.MessageId, nil },
	})
	debits := c.Consumer("debits")
	if replay {
		report, err := debits.Replay(ctx, source, debit)
		log.Print(report)
		return err
	}
	return debits.Run(ctx, source, debit)
}

// debit only builds a transaction, so it is safe to run it again after a crash.
func debit(_ context.Context, w *client.Work) ([]byte, error) {
	var payment struct {
		Account string
		Cents   int64
	}
	if err := json.Unmarshal(w.Message.Body, &payment); err != nil {
		return nil, client.GiveUp(err) // a retry cannot fix a malformed payment
	}
	w.Txn.Then(client.OpIncrement("accounts/"+payment.Account, -payment.Cents))
	return nil, nil
}

func closeClient(c *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := c.Close(ctx); err != nil {
		log.Print(err)
	}
}
