package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/kvonce/kvonce/client"
)

func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints("127.0.0.1:4101", "127.0.0.1:4102", "127.0.0.1:4103"), client.WithName("orders"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	n, err := c.Increment(ctx, "orders/last", 1)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("order", n.Value)
}

// A write that timed out may still be applied. Wait returns its outcome.
func ExampleUnknownError_Wait() {
	c, err := client.Open(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err = c.Append(ctx, "journal", []byte("paid;"))
	var unknown *client.UnknownError
	if errors.As(err, &unknown) {
		_, err = unknown.Wait(context.Background())
	}
	switch client.OutcomeOf(err) {
	case client.Applied:
		fmt.Println("paid exactly once")
	case client.NotApplied:
		fmt.Println("not paid; safe to retry:", err)
	default:
		fmt.Println("outcome cannot be determined:", err)
	}
}

// Cancel resolves an unknown outcome: either the write has already run, or it never will.
func ExampleUnknownError_Cancel() {
	c, err := client.Open(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())

	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err = c.Put(ctx, "k", []byte("v"))
	var unknown *client.UnknownError
	if errors.As(err, &unknown) {
		_, err = unknown.Cancel(context.Background())
	}
	if errors.Is(err, client.ErrCancelled) {
		fmt.Println("cancelled before it was applied")
	}
}

func ExampleCommands_Txn() {
	ctx := context.Background()
	c, err := client.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	r, err := c.Txn().
		If(client.Number("stock/pear").Greater(0), client.Absent("orders/17")).
		Then(client.OpPut("orders/17", []byte("pear")), client.OpIncrement("stock/pear", -1)).
		Else(client.OpGet("orders/17")).
		Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("ordered:", r.Succeeded)
}

// A payment is debited once, however often it is delivered. The handler also runs for duplicates,
// so it only builds the transaction and has no side effects.
func ExampleConsumer_Handle() {
	ctx := context.Background()
	c, err := client.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	payments := c.Consumer("payments")
	// Set the Delivery field to have Handle acknowledge the message.
	message := client.Message{Key: "order-9527/payment", Body: []byte("USD 100")}
	receipt, err := payments.Handle(ctx, message, func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpIncrement("accounts/alice", -100))
		return []byte("paid"), nil
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s (duplicate: %v)\n", receipt.Result, receipt.Duplicate)
}

// Work with an external side effect sends the message's idempotency key to the downstream system.
func ExampleConsumer_Begin() {
	ctx := context.Background()
	c, err := client.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	payments := c.Consumer("payments", client.WithExternal(24*time.Hour)) // the bank retains keys for 24 hours
	grant, done, err := payments.Begin(ctx, client.Message{Key: "order-9527/payment", Body: []byte("USD 100")})
	switch {
	case errors.Is(err, client.ErrInProgress):
		fmt.Println("in progress on another worker; do not acknowledge the message")
		return
	case err != nil:
		log.Fatal(err)
	case done != nil:
		fmt.Printf("duplicate: %s\n", done.Result)
		return
	}
	receipt, err := chargeAtBank(grant.Context(), grant.IdempotencyKey())
	if err != nil {
		log.Fatal(grant.Abandon(ctx, err)) // The message becomes uncertain, unless err is wrapped with client.NotSent.
	}
	if _, err := grant.Complete(ctx, nil, client.RecordResult(receipt)); err != nil {
		log.Fatal(err)
	}
}

func chargeAtBank(context.Context, string) ([]byte, error) { return []byte("receipt 17"), nil }

func ExampleCommands_CompareAndSwap() {
	ctx := context.Background()
	c, err := client.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	_, err = c.CompareAndSwap(ctx, client.Absent("leader"), []byte("me"), client.TTL(time.Minute))
	if errors.Is(err, client.ErrCompareFailed) {
		fmt.Println("another process is the leader")
	}
}

func ExampleClient_List() {
	ctx := context.Background()
	c, err := client.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	for kv, err := range c.List(ctx, "orders/", client.Limit(10)) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s = %s (version %d)\n", kv.Key, kv.Value, kv.Version)
	}
}
