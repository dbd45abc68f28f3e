// Command nats debits accounts for the payments in a NATS JetStream stream. Each payment is applied
// exactly once or copied to a dead-letter stream. Any number of instances can run.
//
// First create the stream "PAYMENTS" with the pull consumer "debits", and another stream for the
// subject "payments-dead". Set the consumer's MaxAckPending to -1. A message has a Payment-Id
// header and a JSON body such as {"account": "alice", "cents": 125}.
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

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client"
)

func main() {
	url := flag.String("nats", nats.DefaultURL, "`URL` of the NATS server")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","),
		"comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "handle the dead letters once, instead of new payments")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *url, strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, url string, endpoints []string, replay bool) error {
	conn, err := nats.Connect(url, nats.MaxReconnects(-1), nats.Timeout(30*time.Second))
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer closeClient(c)
	source := kvnats.NewSource(kvnats.Config{
		JetStream: js, Stream: "PAYMENTS", Consumer: "debits", Key: paymentID, DeadLetterSubject: "payments-dead",
	})
	debits := c.Consumer("debits")
	if replay {
		report, err := debits.Replay(ctx, source, debit)
		log.Print(report)
		return err
	}
	return debits.Run(ctx, source, debit)
}

// paymentID returns the business key. Unlike the stream sequence, it survives republishing.
func paymentID(m jetstream.Msg) (string, error) { return m.Headers().Get("Payment-Id"), nil }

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
