package client_test

import (
	"context"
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
	defer node.stop()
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
