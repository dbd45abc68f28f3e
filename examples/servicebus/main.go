// Command servicebus debits accounts for the payments in an Azure Service Bus queue. Each payment is
// applied exactly once or moved to the dead-letter queue. Any number of instances can run.
//
// Create the queue first, with a MaxDeliveryCount of 1,000 and DeadLetteringOnMessageExpiration.
// Put a connection string in SERVICEBUS_CONNECTION. The producer sets the application property
// Payment-Id, and a JSON body such as {"account": "alice", "cents": 125}.
//
// With -replay, the command handles the payments in the dead-letter queue instead, and exits.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/broker/kvservicebus"
	"github.com/kvonce/kvonce/client"
)

func main() {
	queue := flag.String("queue", "payments", "`name` of the payments queue")
	endpoints := flag.String("endpoints", strings.Join(client.DefaultEndpoints, ","), "comma-separated `addresses` of kvonce nodes")
	replay := flag.Bool("replay", false, "replay the dead letters and exit")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *queue, strings.Split(*endpoints, ","), *replay); err != nil {
		log.Fatal(err)
	}
}

// run handles payments until ctx is cancelled, or replays the dead letters.
func run(ctx context.Context, queue string, endpoints []string, replay bool) error {
	bus, err := azservicebus.NewClientFromConnectionString(os.Getenv("SERVICEBUS_CONNECTION"), nil)
	if err != nil {
		return fmt.Errorf("SERVICEBUS_CONNECTION: %w", err)
	}
	source := kvservicebus.NewSource(kvservicebus.Config{
		Client: bus,
		Queue:  queue,
		Key: func(m *azservicebus.ReceivedMessage) (string, error) {
			id, _ := m.ApplicationProperties["Payment-Id"].(string)
			return id, nil
		},
	})
	defer shutDown(bus.Close)

	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer shutDown(c.Close)
	debits := c.Consumer("debits")
	if !replay {
		return debits.Run(ctx, source, debit)
	}
	report, err := debits.Replay(ctx, source, debit)
	log.Print(report)
	return err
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

func shutDown(closeClient func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := closeClient(ctx); err != nil {
		log.Print(err)
	}
}
