package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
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

	config config
	// ctx is cancelled when the client is closed. All stream contexts derive from it.
	ctx    context.Context
	cancel context.CancelFunc
	// connNeeded wakes the connection manager to check whether a connection is needed.
	connNeeded chan struct{}
	goroutines sync.WaitGroup
	closing    atomic.Bool
	closed     chan struct{}
	closeErr   error // valid only after c.closed has been closed
	// journal is nil unless WithJournal is used.
	journal *journal.Journal
	locks   lockClients
	watches *watchPool
	// sessionConns and queryConns hold the connections that do not belong to watches.
	sessionConns, queryConns *connPool
	// pingsForbidden reports that a proxy has closed a connection because of its pings.
	pingsForbidden atomic.Bool
	// leasedHandlers counts the running handlers that hold a grant.
	leasedHandlers atomic.Int64
	// committing counts the callers of all combiners.
	committing  atomic.Int64
	entityTurns entityTurns
	// featureLevel is the level that the cluster last reported in an inbox result, or 0.
	featureLevel atomic.Uint32

	// mu guards all protocol state and is never held across I/O. Callers, the connection manager
	// (run) and each stream's sender and receiver take it.
	mu     sync.Mutex
	engine *engine
	// session receives new requests. It is nil while there is no connection.
	session *session
	// labels holds the labels that calls are currently using. Each channel is closed when its call
	// returns.
	labels map[string]chan struct{}
}

// Open creates a client, which the caller must close. It fails if an option is invalid or the
// journal cannot be opened. By default, Open does not wait for the cluster. With
// [WithEagerRegistration] it does, and it also fails if the registration fails. The context applies
// only to Open, not to the client.
func Open(ctx context.Context, options ...Option) (*Client, error) {
	config, err := configOf(options)
	if err != nil {
		return nil, err
	}
	c := newClient(context.WithoutCancel(ctx), config)
	if config.Journal != "" {
		if err := c.openJournal(); err != nil {
			c.cancel()
			return nil, journalError(err)
		}
	}
	c.engine.register(time.Now())
	eager := c.engine.registering
	c.goroutines.Go(c.run)
	if eager == nil {
		return c, nil
	}
	if err := c.awaitRegistration(ctx, eager); err != nil {
		c.shutDown()
		return nil, err
	}
	return c, nil
}

// newClient returns a client whose connection manager is not running yet.
func newClient(ctx context.Context, config config) *Client {
	c := &Client{config: config, connNeeded: make(chan struct{}, 1), closed: make(chan struct{}), labels: make(map[string]chan struct{})}
	c.ctx, c.cancel = context.WithCancel(ctx)
	c.Commands = Commands{submit: c.write}
	c.engine = newEngine(&c.config)
	c.watches = newWatchPool(c)
	c.sessionConns = &connPool{client: c, linger: retryLinger, standby: standbyAddrs(&c.config, c.engine.endpoints)}
	c.queryConns = &connPool{client: c, linger: retryLinger}
	return c
}

func (c *Client) awaitRegistration(ctx context.Context, r *call) error {
	select {
	case <-r.done:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.finished {
		return asError(r.err)
	}
	err := c.engine.waitError(r)
	err.Cause = grace.ContextError(ctx)
	return err
}

// asError converts err to an error, mapping a nil *Error to a nil interface value.
func asError(err *Error) error {
	if err == nil {
		return nil
	}
	return err
}

// ClientID returns the client's ID in the client registry. It returns 0 before the first write.
// After the client expires, it returns 0 again until the next write.
func (c *Client) ClientID() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.engine.id == nil {
		return 0
	}
	return c.engine.id.id
}

// Unregistered returns write methods without deduplication. A write is never retried once it may
// have reached the log, so it is applied at most once. It uses no memory in the client registry,
// but if its response is lost, the outcome stays unknown permanently.
func (c *Client) Unregistered() *Unregistered {
	return &Unregistered{Commands{submit: c.writeUnregistered}}
}

// Unregistered provides writes without deduplication. See [Client.Unregistered].
type Unregistered struct{ Commands }

// write runs a command exactly once, under the client's registration.
func (c *Client) write(ctx context.Context, cmd command) (Result, error) {
	result, err := c.request(ctx, newCommand(kindWrite, cmd))
	if c.bypassesFullRegistry(cmd, err) {
		return c.writeUnregistered(ctx, cmd)
	}
	return result, err
}

func (c *Client) request(ctx context.Context, x *call) (Result, error) {
	r, err := c.do(ctx, x)
	if err != nil && err.Outcome == Unknown {
		return Result{}, &UnknownError{err: err, client: c, call: x}
	}
	result, failure := x.result(r, err)
	if failure == nil && wroteEphemeral(x.command, result.Succeeded) {
		c.mu.Lock()
		defer c.mu.Unlock()
		result.Lifetime = c.lifetimeLocked(x.identity)
	}
	return result, failure
}

func (c *Client) writeUnregistered(ctx context.Context, cmd command) (Result, error) {
	x := newCommand(kindUnregistered, cmd)
	return x.result(c.do(ctx, x))
}

// do runs a call until it finishes or ctx is done. If tracing is enabled, it wraps the call in a
// span.
func (c *Client) do(ctx context.Context, x *call) (*kvoncev1.Response, *Error) {
	endSpan := c.startSpan(ctx, x)
	out, err := c.await(ctx, x)
	endSpan(err)
	return out, err
}

// await submits a call and blocks until it finishes or ctx is done.
func (c *Client) await(ctx context.Context, x *call) (*kvoncev1.Response, *Error) {
	if err := c.begin(ctx, x); err != nil {
		return nil, err
	}
	if ctx.Done() == nil {
		defer time.AfterFunc(endlessCallWarning, func() { c.warnOfEndlessCall(x) }).Stop()
	}
	select {
	case <-x.done:
		return x.response, x.err
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.engine.abandon(x, grace.ContextError(ctx)); err != nil {
		return nil, err
	}
	return x.response, x.err
}

// endlessCallWarning is far longer than a failover.
const endlessCallWarning = 30 * time.Second

// warnOfEndlessCall logs the error that a deadline would have returned.
func (c *Client) warnOfEndlessCall(x *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !x.finished {
		c.engine.log.Warn("a call is still waiting for the cluster, and its context has no deadline",
			"for", endlessCallWarning, "err", c.engine.waitError(x))
	}
}

func (c *Client) begin(ctx context.Context, x *call) *Error {
	if x.size > MaxRequestBytes && !x.fitsAsImport() {
		err := x.fail(convert.Code(kvoncev1.Code_REQUEST_TOO_LARGE), NotApplied, "the request exceeds the limit of 2097152 bytes")
		err.Limit = MaxRequestBytes
		return err
	}
	if ctx.Err() != nil {
		err := x.fail(CodeNotSent, NotApplied, "")
		err.Cause = grace.ContextError(ctx)
		return err
	}
	if x.command != nil {
		noteWrite(ctx)
	}
	if deadline, ok := ctx.Deadline(); ok {
		x.setDeadline(&c.config, deadline, time.Now())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.engine.add(x); err != nil {
		return err
	}
	c.wakeLocked()
	return nil
}

// wakeLocked wakes the session's sender goroutine, or the connection manager if there is no
// session.
func (c *Client) wakeLocked() {
	if c.session != nil {
		signal(c.session.wake)
	} else {
		signal(c.connNeeded)
	}
}

// signal does a non-blocking send on a channel with capacity 1.
func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
