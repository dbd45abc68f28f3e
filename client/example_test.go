package client_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
)

func ExampleOpen() {
	node := startNode() // stands in for your cluster

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(node.address), client.WithName("orders"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)

	r, err := c.Increment(ctx, "orders/last", 1)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("order", r.Value)
	// Output: order 1
}

// A secure cluster needs its CA certificate and a token.
func ExampleWithTLS() {
	pem, err := os.ReadFile("ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		log.Fatal("ca.crt contains no certificate")
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := client.Open(ctx,
		client.WithEndpoints("kv1.example.com:4101", "kv2.example.com:4101", "kv3.example.com:4101"),
		client.WithTLS(&tls.Config{RootCAs: roots}),
		client.WithTokenFile("orders.token"),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(ctx)
}

func ExampleCommands_Put() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	if _, err := c.Put(ctx, "color", []byte("blue")); err != nil {
		log.Fatal(err)
	}
	r, err := c.Put(ctx, "color", []byte("green"), client.TTL(time.Hour), client.ReturnPrevious())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("replaced %s\n", r.Previous.Value)
	// Output: replaced blue
}

func ExampleClient_Get() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	if _, err := c.Get(ctx, "color"); errors.Is(err, client.ErrNotFound) {
		fmt.Println("no color yet")
	}
	if _, err := c.Put(ctx, "color", []byte("blue")); err != nil {
		log.Fatal(err)
	}
	r, err := c.Get(ctx, "color")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s (version %d)\n", r.Value, r.Version)
	// Output:
	// no color yet
	// blue (version 1)
}

func ExampleClient_List() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	for _, key := range []string{"orders/18", "orders/17", "users/ada"} {
		if _, err := c.Put(ctx, key, []byte("new")); err != nil {
			log.Fatal(err)
		}
	}
	for kv, err := range c.List(ctx, "orders/", client.Limit(10)) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s = %s\n", kv.Key, kv.Value)
	}
	// Output:
	// orders/17 = new
	// orders/18 = new
}

// Each call counts once, however often the client has to send it. A second call is a new write.
func ExampleCommands_Increment() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	for range 2 {
		r, err := c.Increment(ctx, "stock", 5)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(r.Value)
	}
	// Output:
	// 5
	// 10
}

func ExampleCommands_CompareAndSwap() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	for _, name := range []string{"alice", "bob"} {
		_, err := c.CompareAndSwap(ctx, client.Absent("seats/12a"), []byte(name))
		switch {
		case errors.Is(err, client.ErrCompareFailed):
			fmt.Println(name, "is too late")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println(name, "has the seat")
		}
	}
	// Output:
	// alice has the seat
	// bob is too late
}

// A failed comparison is not an error, so check Succeeded.
func ExampleCommands_Txn() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	for _, name := range []string{"alice", "bob"} {
		r, err := c.Txn().
			If(client.Absent("seats/12a")).
			Then(client.OpPut("seats/12a", []byte(name)), client.OpIncrement("sold", 1)).
			Else(client.OpGet("seats/12a")).
			Commit(ctx)
		if err != nil {
			log.Fatal(err)
		}
		if r.Succeeded {
			fmt.Println("seats sold:", r.Ops[1].Number)
		} else {
			fmt.Printf("already booked by %s\n", r.Ops[0].Previous.Value)
		}
	}
	// Output:
	// seats sold: 1
	// already booked by alice
}

// A watch that starts after a known revision also delivers the changes that preceded the call.
func ExampleClient_Watch() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	first, err := c.Put(ctx, "flags/color", []byte("blue"))
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Put(ctx, "flags/color", []byte("green")); err != nil {
		log.Fatal(err)
	}
	for batch, err := range c.Watch(ctx, "flags/", client.WatchPrefix(), client.WatchAfter(first.Revision)) {
		if err != nil {
			log.Fatal(err)
		}
		for _, event := range batch.Events {
			fmt.Printf("%v %s %s\n", event.Type, event.Key, event.Value)
		}
		if !batch.More {
			break // Leaving the loop ends the watch.
		}
	}
	// Output: put flags/color green
}

func ExampleClient_Lock() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	lock, err := c.Lock(ctx, "reindex")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)

	// A write through the lock fails with ErrLockLost if the lock is no longer held.
	if _, err := lock.Put(lock.Context(), "index/state", []byte("building")); err != nil {
		log.Fatal(err)
	}
	if _, err := c.TryLock(ctx, "reindex"); errors.Is(err, client.ErrLockHeld) {
		fmt.Println("a second caller must wait")
	}
	// Output: a second caller must wait
}

// A write that timed out may still be applied. Wait for its result instead of repeating the call.
func ExampleUnknownError_Wait() {
	node := startNode()
	ctx, c, stop := node.connect() // in your program, call client.Open
	defer stop()
	shortCtx := node.delayWrites(ctx) // is done before the response arrives

	r, err := c.Increment(shortCtx, "visits", 1)
	visits := r.Value
	if unknown, ok := errors.AsType[*client.UnknownError](err); ok {
		var result client.Result
		if result, err = unknown.Wait(ctx); err == nil {
			visits = result.Ops[0].Number
		}
	}
	fmt.Println(client.OutcomeOf(err), visits)
	// Output: applied 1
}

// Cancel resolves an unknown outcome: either the write has already run, or it never will.
func ExampleUnknownError_Cancel() {
	node := startNode()
	ctx, c, stop := node.connect() // in your program, call client.Open
	defer stop()
	shortCtx := node.dropWrites(ctx) // is done after the write is lost

	_, err := c.Increment(shortCtx, "visits", 1)
	fmt.Println(client.OutcomeOf(err))
	if unknown, ok := errors.AsType[*client.UnknownError](err); ok {
		_, err = unknown.Cancel(ctx)
	}
	fmt.Println(client.OutcomeOf(err), errors.Is(err, client.ErrCancelled))
	// Output:
	// unknown
	// not_applied true
}

// A payment is debited once, however often it is delivered. The handler also runs for duplicates,
// so it only builds the transaction and has no side effects.
func ExampleConsumer_Handle() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

	payments := c.Consumer("payments")
	debit := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpIncrement("accounts/alice", -100))
		return []byte("paid"), nil
	}
	// Set the Delivery field to have Handle acknowledge the message.
	message := client.Message{Key: "order-9527/payment", Body: []byte("USD 100")}
	for range 2 {
		receipt, err := payments.Handle(ctx, message, debit)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s (duplicate: %v)\n", receipt.Result, receipt.Duplicate)
	}
	balance, err := c.Get(ctx, "accounts/alice")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("balance: %s\n", balance.Value)
	// Output:
	// paid (duplicate: false)
	// paid (duplicate: true)
	// balance: -100
}

// Work with an external side effect sends the message's idempotency key to the downstream system.
func ExampleConsumer_Begin() {
	ctx, c, stop := connect() // in your program, call client.Open
	defer stop()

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
	fmt.Printf("charged: %s\n", receipt)
	// Output: charged: receipt 17
}

func chargeAtBank(context.Context, string) ([]byte, error) { return []byte("receipt 17"), nil }
