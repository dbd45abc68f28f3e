// Command sqs debits accounts for the payments in an Amazon SQS queue. Each payment is applied
// exactly once or copied to a dead-letter queue. Any number of instances can run.
//
// Create both queues first, with a MessageRetentionPeriod of 14 days and no redrive policy.
//
// The producer sets the message attribute Payment-Id, and a JSON body
// such as {"account": "alice", "cents": 125}. The region and credentials come from the AWS SDK's
// defaults.
//
// With -replay, the command handles the payments in the dead-letter queue instead, and exits.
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

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/kvsqs"
	"github.com/kvonce/kvonce/client"
)

func main() {
	queue := flag.String("queue", "", "`URL` of the payments queue")
	deadLetters := flag.String("dead-letter-queue", "", "`URL` of the dead-letter queue")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","), "comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "replay the dead letters and exit")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	awsConfig, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		log.Fatal(err)
	}
	source := newSource(sqs.NewFromConfig(awsConfig), *queue, *deadLetters)
	if err := run(ctx, source, strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

func newSource(api *sqs.Client, queue, deadLetters string) *kvsqs.Source {
	return kvsqs.NewSource(kvsqs.Config{
		Client: api, QueueURL: queue, DeadLetterQueueURL: deadLetters, Key: paymentID,
	})
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, source *kvsqs.Source, endpoints []string, replay bool) error {
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer closeClient(c)
	debits := c.Consumer("debits")
	if !replay {
		return debits.Run(ctx, source, debit)
	}
	report, err := debits.Replay(ctx, source, debit)
	log.Print(report)
	return err
}

// paymentID returns the business key. Unlike MessageId, it stays the same when a producer resends.
func paymentID(m types.Message) (string, error) {
	return aws.ToString(m.MessageAttributes["Payment-Id"].StringValue), nil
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
