package client

import (
	"context"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// Client is a client of a kvonce cluster. It is safe for concurrent use and should be shared: all
// callers use one registration, one request window and one stream, with no goroutine per call.
//
// Read with [Client.Get], [Client.List] and [Client.Watch]. The write methods come from the embedded
// [Commands], so "go doc" does not list them here, but you call them on the client:
//
//   - [Commands.Put]: c.Put(ctx, key, value)
//   - [Commands.Increment]: c.Increment(ctx, key, delta)
//   - [Commands.Append]: c.Append(ctx, key, suffix)
//   - [Commands.Delete]: c.Delete(ctx, key)
//   - [Commands.CompareAndSwap]: c.CompareAndSwap(ctx, condition, value)
//   - [Commands.Txn]: c.Txn().If(...).Then(...).Else(...).Commit(ctx)
//
// To list all write methods, or to read about one, run:
//
//	go doc github.com/kvonce/kvonce/client.Commands
//	go doc github.com/kvonce/kvonce/client.Commands.Put
type Client struct {
	Commands // Put, Increment, Delete, Txn and the other exactly-once writes

	// driver owns the protocol state and the connections. config is its configuration.
	driver *engine.Driver
	config *engine.Config

	closing  atomic.Bool
	closed   chan struct{}
	closeErr error // valid only after c.closed has been closed

	locks lockClients
	// runningHandlers counts the handlers of all consumers.
	runningHandlers atomic.Int64
	leaseEstimate   leaseEstimate
	admissions      admissions
	// throttledLog is for warnings that an overload causes for every message.
	throttledLog logthrottle.Logger
	// committing counts the callers of all combiners.
	committing  atomic.Int64
	entityTurns entityTurns
}

// Open creates a client, which the caller must close. It fails if an option is invalid or the
// journal cannot be opened. By default, Open does not wait for the cluster. With
// [WithEagerRegistration] it does, and it also fails if the registration fails. The context applies
// only to Open, not to the client.
func Open(ctx context.Context, options ...Option) (*Client, error) {
	driver, err := engine.Open(ctx, configOf(options))
	if err != nil {
		return nil, err
	}
	return newClient(driver), nil
}

func newClient(driver *engine.Driver) *Client {
	c := &Client{driver: driver, config: driver.Config(), closed: make(chan struct{})}
	c.Commands = Commands{submit: c.write}
	c.throttledLog.Unthrottled = c.config.Log
	return c
}

// ClientID returns the client's ID in the client registry. It returns 0 before the first write.
// After the client expires, it returns 0 again until the next write.
func (c *Client) ClientID() uint64 { return c.driver.ClientID() }

// Unregistered returns write methods without deduplication. A write is never retried once it may
// have reached the log, so it is applied at most once. It uses no memory in the client registry,
// but if its response is lost, the outcome stays unknown permanently.
func (c *Client) Unregistered() *Unregistered {
	return &Unregistered{Commands{submit: c.writeUnregistered}}
}

// Unregistered provides writes without deduplication. See [Client.Unregistered].
type Unregistered struct{ Commands }

// write runs a command exactly once, under the client's registration.
func (c *Client) write(ctx context.Context, cmd engine.Command) (Result, error) {
	result, err := c.driver.NewWrite(cmd).Run(ctx)
	if c.bypassesFullRegistry(cmd, err) {
		return c.writeUnregistered(ctx, cmd)
	}
	return result, publicError(err)
}

func (c *Client) writeUnregistered(ctx context.Context, cmd engine.Command) (Result, error) {
	reply, err := c.driver.WriteUnregistered(ctx, cmd)
	return cmd.Result(reply, err)
}
