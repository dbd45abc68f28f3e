package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/client"
)

// This program allocates an order number. After a crash or restart, the same label returns the same
// number.
func ExampleClient_Labeled() {
	node := startNode() // stands in for your cluster
	dir, err := os.MkdirTemp("", "orders-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	takeNumber := func() (int64, error) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		c, err := client.Open(ctx, client.WithEndpoints(node.address), client.WithJournal(filepath.Join(dir, "journal")))
		if err != nil {
			return 0, err
		}
		defer c.Close(ctx)
		r, err := c.Labeled("order-17").Increment(ctx, "orders/last", 1)
		return r.Value, err
	}
	for range 2 { // two runs of the program
		n, err := takeNumber()
		fmt.Println(n, err)
	}
	// Output:
	// 1 <nil>
	// 1 <nil>
}

// transfer moves 10 from alice to bob, once for each ID. Its command differs in each attempt.
func transfer(ctx context.Context, c *client.Client, id string) (client.TxnResult, error) {
	for {
		r, found, err := c.Recall(ctx, id)
		if !found {
			r, err = c.Labeled(id).Txn().Then(
				client.OpIncrementWithMin("balance/alice", -10, 0),
				client.OpIncrement("balance/bob", 10),
				client.OpPut("last-transfer", []byte(time.Now().String())),
			).Commit(ctx)
		}
		// After ErrLabelUsed, a concurrent request has the label, so recall its result.
		if !errors.Is(err, client.ErrLabelUsed) {
			return r, err
		}
	}
}

// A retried transfer gets its original result, although the balance no longer covers it.
func ExampleClient_Recall() {
	node := startNode() // stands in for your cluster
	dir, err := os.MkdirTemp("", "transfers-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(node.address), client.WithJournal(filepath.Join(dir, "journal")))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)
	if _, err := c.Increment(ctx, "balance/alice", 10); err != nil {
		log.Fatal(err)
	}

	for _, id := range []string{"t1", "t1", "t2", "t2"} {
		_, err := transfer(ctx, c, id)
		fmt.Println(id, client.OutcomeOf(err), errors.Is(err, client.ErrBelowMin))
	}
	// Output:
	// t1 applied false
	// t1 applied false
	// t2 not_applied true
	// t2 not_applied true
}
