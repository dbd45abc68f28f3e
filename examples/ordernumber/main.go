// Command ordernumber gives an order the next number. It returns the same number for the same order,
// even if an earlier run was killed:
//
//	go run ./cmd/kvnode local
//	go run -C examples ./ordernumber order-17
//
// For another cluster, set KVONCE_ENDPOINTS to its comma-separated client addresses.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: ordernumber ORDER")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(order string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	endpoints := cmp.Or(os.Getenv("KVONCE_ENDPOINTS"), "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103")
	journal := os.ExpandEnv("$HOME/orders.journal") // Every run must find the same file.
	c, err := client.Open(ctx, client.WithEndpoints(endpoints), client.WithJournal(journal))
	if err != nil {
		return err
	}
	defer c.Close(ctx)

	r, err := c.Labeled(order).Increment(ctx, "orders/last", 1)
	if err != nil {
		return err // It is safe to run the program again for this order.
	}
	fmt.Printf("%s has number %d (replayed: %v)\n", order, r.Value, r.Replayed)
	return nil
}
