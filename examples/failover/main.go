// Command failover increments a counter until a retry crosses a leader change, and shows that the
// retried increment was applied once. Run it against a cluster that kills its leaders:
//
//	go run ./cmd/kvnode local --kill-leader-every 3s
//	go run -C examples ./failover
//
// For another cluster, set KVONCE_ENDPOINTS to its comma-separated client addresses.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
)

const timeout = time.Minute

func main() {
	log.SetFlags(0)
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var options []client.Option
	if endpoints := os.Getenv("KVONCE_ENDPOINTS"); endpoints != "" {
		options = append(options, client.WithEndpoints(endpoints))
	}
	c, err := client.Open(ctx, options...)
	if err != nil {
		return err
	}
	defer c.Close(ctx)

	log.Printf("waiting up to %v for a leader to die mid-request; this needs kvnode local --kill-leader-every 3s", timeout)
	err = count(ctx, c, "failover/"+rand.Text())
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no retry crossed a leader change in %v; run kvnode local --kill-leader-every 3s: %w", timeout, err)
	}
	return err
}

// count increments a new key until it gets a stored response and the next write has a later term.
// That can take several kills: if an increment is lost with the leader, its retry executes it.
func count(ctx context.Context, c *client.Client, key string) error {
	var last client.Meta
	for call := 1; ; call++ {
		r, err := c.Increment(ctx, key, 1) // retries with the same sequence number
		if err != nil {
			return err
		}
		if r.Replayed || r.Term != last.Term {
			fmt.Printf("call %d: counter=%d node=%s term=%d replayed=%t\n", call, r.Value, r.Node, r.Term, r.Replayed)
		}
		if last.Replayed && r.Term > last.Term {
			return nil // the previous call was retried across a leader change
		}
		last = r.Meta
	}
}
