// Command worker handles one message and prints what happened. Tests build it with the client
// library of the last release.
//
// Usage: worker ENDPOINTS MODE CONSUMER KEY succeed|fail|reject|crash
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
)

var modes = map[string][]client.ConsumerOption{
	"lease":          {client.WithLease(time.Minute)},
	"external":       {client.WithExternal(24 * time.Hour)},
	"short-external": {client.WithExternal(24 * time.Hour), client.WithLease(2 * time.Second)},
}

type printedDelivery struct{}

func (printedDelivery) Ack() error                { return report("ack") }
func (printedDelivery) Retry(time.Duration) error { return report("retry") }
func (printedDelivery) DeadLetter(error) error    { return report("dead-letter") }

func report(action string) error {
	_, err := fmt.Print(action)
	return err
}

func main() {
	endpoints, mode, consumer, key, behaviour := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(endpoints))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)
	m := client.Message{Key: key, Body: []byte(key), Delivery: printedDelivery{}}
	_, err = c.Consumer(consumer, modes[mode]...).Handle(ctx, m, func(_ context.Context, w *client.Work) ([]byte, error) {
		if mode == "external" {
			fmt.Println("sent", w.Grant.IdempotencyKey(), fmt.Sprint("maybe-sent=", w.Grant.MaybeSent()))
		}
		switch behaviour {
		case "crash":
			os.Exit(42)
		case "fail":
			return nil, client.NotSent(errors.New("failed"))
		case "reject":
			return nil, client.GiveUp(client.NotSent(errors.New("rejected")))
		}
		w.Txn.Then(client.OpIncrement(consumer+"/"+key, 1))
		return nil, nil
	})
	if failed, ok := errors.AsType[*client.Error](err); ok {
		fmt.Print(" ", failed.Code)
	}
}
