// Command smq debits accounts for the payments in an Alibaba Cloud SMQ queue. Each order is charged
// once, even if its producer sends it again. Any number of instances can run.
//
// Create the queues payments and payments-dead first, with a MessageRetentionPeriod of 7 days.
//
// The producer sends base64-encoded JSON such as
// {"order": "order-9527", "account": "alice", "cents": 125}. The credentials come from
// ALIBABA_CLOUD_ACCESS_KEY_ID, ALIBABA_CLOUD_ACCESS_KEY_SECRET and ALIBABA_CLOUD_SECURITY_TOKEN.
//
// With -replay, the command handles the payments in the dead-letter queue instead, and exits.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/broker/kvsmq"
	"github.com/kvonce/kvonce/client"
)

type payment struct {
	Order, Account string
	Cents          int64
}

func main() {
	smq := flag.String("smq", "", "`URL` of the account's SMQ endpoint")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","), "comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "replay the dead letters and exit")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *smq, strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, smqEndpoint string, endpoints []string, replay bool) error {
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer closeClient(c)
	source := kvsmq.NewSource(kvsmq.Config{
		Client:          kvsmq.Client{Endpoint: smqEndpoint, Credentials: credentials},
		Queue:           "payments",
		DeadLetterQueue: "payments-dead",
		Encoding:        kvsmq.Base64,
		Key:             paymentKey,
	})
	debits := c.Consumer("debits")
	if !replay {
		return debits.Run(ctx, source, debit)
	}
	report, err := debits.Replay(ctx, source, debit)
	log.Print(report)
	return err
}

func credentials(context.Context) (kvsmq.Credentials, error) {
	return kvsmq.Credentials{
		AccessKeyID:     os.Getenv("ALIBABA_CLOUD_ACCESS_KEY_ID"),
		AccessKeySecret: os.Getenv("ALIBABA_CLOUD_ACCESS_KEY_SECRET"),
		SecurityToken:   os.Getenv("ALIBABA_CLOUD_SECURITY_TOKEN"),
	}, nil
}

// paymentKey returns a key such as "order-9527/payment".
func paymentKey(m kvsmq.Message) (string, error) {
	var p payment
	if err := json.Unmarshal(m.Body, &p); err != nil {
		return "", err
	}
	if p.Order == "" {
		return "", errors.New("the payment has no order")
	}
	return p.Order + "/payment", nil
}

// debit only builds a transaction, so it is safe to run it again after a crash.
func debit(_ context.Context, w *client.Work) ([]byte, error) {
	var p payment
	if err := json.Unmarshal(w.Message.Body, &p); err != nil {
		return nil, client.GiveUp(err)
	}
	w.Txn.Then(client.OpIncrement("accounts/"+p.Account, -p.Cents))
	return nil, nil
}

func closeClient(c *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := c.Close(ctx); err != nil {
		log.Print(err)
	}
}
