// Command counter registers a client and increments a counter through it:
//
//	go run ./cmd/kvnode local
//	go run -C examples ./counter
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
	log.SetFlags(0)
	if err := run(cmp.Or(os.Getenv("KVONCE_ENDPOINTS"), "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103")); err != nil {
		log.Fatal(err)
	}
}

func run(endpoints string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(endpoints))
	if err != nil {
		return err
	}
	defer c.Close(ctx)

	r, err := c.Increment(ctx, "visits", 1) // registers, then retries with one sequence number
	if err != nil {
		return err // client.OutcomeOf(err) reports whether the write may have been applied
	}
	fmt.Printf("client %d: visits=%d\n", c.ClientID(), r.Value)
	return nil
}
