// Command kafka debits accounts for the payments in a Kafka topic. Each payment is applied exactly
// once or copied to a dead-letter topic. Any number of instances can run.
//
// Create the topics "payments" and "payments-dead" first. Give the latter retention.ms=-1, and
// min.insync.replicas=2 if it is replicated. A record's key is the account, and its value is JSON
// such as {"id": "order-9527", "account": "alice", "cents": 125}.
//
// With -replay, it handles the dead letters instead, prints a summary and exits.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/client"
)

func main() {
	brokers := flag.String("brokers", "127.0.0.1:9092", "comma-separated `addresses` of Kafka brokers")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","), "comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "handle the dead letters and exit")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, strings.Split(*brokers, ","), strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, brokers, endpoints []string, replay bool) error {
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(kgo.SeedBrokers(brokers...), kgo.ConsumerGroup("debits"),
		kgo.ProducerBatchCompression(kgo.GzipCompression()))...) // KafkaJS cannot read the default, Snappy.
	if err != nil {
		return err
	}
	defer kafka.Close()
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer closeClient(c)
	source := kvkafka.NewSource(kvkafka.Config{
		Client: kafka, Topics: []string{"payments"}, Key: paymentID, DeadLetterTopic: "payments-dead",
		SkipTombstones: true,
	})
	debits := c.Consumer("debits")
	if replay {
		report, err := debits.Replay(ctx, source, debit)
		fmt.Println(report)
		return err
	}
	return debits.Run(ctx, source, debit)
}

type payment struct {
	ID, Account string
	Cents       int64
}

// paymentID returns the business key. Unlike the offset, it stays the same when a producer resends.
func paymentID(record *kgo.Record) (string, error) {
	var p payment
	err := json.Unmarshal(record.Value, &p)
	return p.ID, err
}

// debit only builds a transaction, so it is safe to run it again after a crash.
func debit(_ context.Context, w *client.Work) ([]byte, error) {
	var p payment
	if err := json.Unmarshal(w.Message.Body, &p); err != nil {
		return nil, client.GiveUp(err) // a retry cannot fix a malformed payment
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
