// Package clients runs many separate clients in one process, which "bench fleet" controls through
// net/rpc on its standard input and output. Each subdirectory is such a program for one library.
package clients

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"net/rpc"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

const (
	// KeyPrefix starts the key of each client. That key's version counts the client's applied writes.
	KeyPrefix = "fleet/"
	// LockTTL is kvonce's default, which etcd's sessions use too.
	LockTTL = 10 * time.Second

	concurrentLocks = 4 // acquisitions in flight for each client
	retryDelay      = 100 * time.Millisecond
)

var value = make([]byte, 100)

// Client is one instance of a client library, with its own connections.
type Client interface {
	Write(ctx context.Context, key string, value []byte) error
	// NotApplied reports whether the error of a write guarantees that it had no effect.
	NotApplied(err error) bool
	// Acquire returns a context that is done when the lock is lost.
	Acquire(ctx context.Context, name string) (context.Context, error)
}

// Dialer opens a TCP connection.
type Dialer = func(ctx context.Context, address string) (net.Conn, error)

// Opener creates a client without waiting for the cluster.
type Opener func(Job, *tls.Config, Dialer) (Client, error)

// Job describes the whole fleet, of which a process runs every Processes-th client.
type Job struct {
	Endpoints          []string
	Pinned             bool
	CA, Token          string
	Clients            int
	Process, Processes int
	Deadline           time.Duration // of each write
	// Messages makes each write the transaction of a new message, with kvonce's default handler.
	Messages bool
}

// Pipes joins two pipes into a connection for net/rpc.
type Pipes struct {
	io.Reader
	io.WriteCloser
}

// Serve runs a [Driver] until standard input is closed.
func Serve(open Opener) error {
	if err := rpc.Register(NewDriver(open)); err != nil {
		return err
	}
	rpc.ServeConn(Pipes{os.Stdin, os.Stdout})
	return nil
}

// Driver runs one process's clients. Its loads continue in the background until [Driver.Stop].
type Driver struct {
	open    Opener
	job     Job
	members []*member
	ctx     context.Context
	cancel  context.CancelFunc
	loads   sync.WaitGroup

	mu       sync.Mutex // also guards the members' accounts
	progress Progress
}

type member struct {
	key     string
	client  func() (Client, error) // opens the client at its first use
	account Account
}

// None is the argument or result of a remote call that needs none.
type None struct{}

// NewDriver returns a driver without clients.
func NewDriver(open Opener) *Driver {
	d := &Driver{open: open}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	return d
}

// Configure must be the first call.
func (d *Driver) Configure(job Job, _ *None) error {
	d.job = job
	for i := job.Process; i < job.Clients; i += job.Processes {
		// Separate configurations keep the clients from sharing TLS sessions.
		config, err := secure.Caller(secure.Files{Authority: job.CA})
		if err != nil {
			return err
		}
		open := sync.OnceValues(func() (Client, error) { return d.open(job, config, d.dial) })
		d.members = append(d.members, &member{key: fmt.Sprint(KeyPrefix, i), client: open})
	}
	return nil
}

// Join lets each client repeat a write until it succeeds, with that many clients at a time.
func (d *Driver) Join(concurrency int, _ *None) error {
	d.inBackground(len(d.members), concurrency, func(i int) {
		for d.write(d.members[i]) != nil {
			if harness.Sleep(d.ctx, retryDelay) != nil {
				return
			}
		}
	})
	return nil
}

// Offer is a [Driver.Burst] without an end.
func (d *Driver) Offer(rate float64, _ *None) error {
	return d.Burst(Burst{Rate: rate, Writes: math.MaxInt}, nil)
}

// Burst is a number of writes of the whole fleet, and how many of them start each second.
type Burst struct {
	Rate   float64
	Writes int
}

// Burst starts this process's share of the writes. The clients take turns, and no write waits for an
// earlier one.
func (d *Driver) Burst(burst Burst, _ *None) error {
	d.loads.Go(func() {
		began := time.Now()
		for i := 0; ; i++ {
			turn := i/len(d.members)*d.job.Clients + i%len(d.members)*d.job.Processes + d.job.Process
			if turn >= burst.Writes {
				return
			}
			due := began.Add(time.Duration(float64(turn) / burst.Rate * float64(time.Second)))
			if wait := time.Until(due); d.ctx.Err() != nil || (wait > 0 && harness.Sleep(d.ctx, wait) != nil) {
				return
			}
			d.loads.Go(func() { _ = d.write(d.members[i%len(d.members)]) }) // write records its error
		}
	})
	return nil
}

// Saturate keeps this process's share of the fleet's writes in flight.
func (d *Driver) Saturate(inFlight int, _ *None) error {
	for i := range inFlight / d.job.Processes {
		d.loads.Go(func() {
			for d.ctx.Err() == nil {
				_ = d.write(d.members[i%len(d.members)]) // write records its error
			}
		})
	}
	return nil
}

// Hold lets all clients start at once to acquire that many locks each. A failure is not retried.
func (d *Driver) Hold(locks int, _ *None) error {
	for _, m := range d.members {
		d.inBackground(locks, concurrentLocks, func(i int) {
			if err := d.acquire(m, fmt.Sprintf("locks/%s/%d", m.key, i)); err != nil {
				d.record(func(p *Progress) { p.NotAcquired, p.LastError = p.NotAcquired+1, err.Error() })
			}
		})
	}
	return nil
}

// Progress returns what has happened since its previous call.
func (d *Driver) Progress(_ None, out *Progress) error {
	d.record(func(p *Progress) { *out, *p = *p, Progress{} })
	return nil
}

// Stop cancels the calls in flight, and returns each client's account.
func (d *Driver) Stop(_ None, out *Ledger) error {
	d.cancel()
	d.loads.Wait()
	*out = Ledger{}
	for _, m := range d.members {
		(*out)[m.key] = m.account
	}
	return nil
}

func (d *Driver) inBackground(calls, concurrency int, f func(i int)) {
	d.loads.Go(func() {
		var group errgroup.Group
		group.SetLimit(concurrency)
		for i := 0; i < calls && d.ctx.Err() == nil; i++ {
			group.Go(func() error { f(i); return nil })
		}
		_ = group.Wait() // no call returns an error
	})
}

func (d *Driver) record(change func(*Progress)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change(&d.progress)
}

func (d *Driver) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	d.record(func(p *Progress) {
		if err == nil {
			p.Connections++
		} else {
			p.FailedDials++
		}
	})
	return conn, err
}

func (d *Driver) write(m *member) error {
	ctx, cancel := context.WithTimeout(d.ctx, d.job.Deadline)
	defer cancel()
	unknown := false
	c, err := m.client()
	if err == nil {
		err = c.Write(ctx, m.key, value)
		unknown = err != nil && !c.NotApplied(err)
	}
	d.record(func(p *Progress) {
		switch {
		case unknown:
			m.account.Unknown++
			p.Unknown, p.LastError = p.Unknown+1, err.Error()
		case err != nil:
			p.NotApplied, p.LastError = p.NotApplied+1, err.Error()
		default:
			if m.account.Acknowledged++; m.account.Acknowledged == 1 {
				p.Joined++
			}
			p.Acks = append(p.Acks, time.Now())
		}
	})
	return err
}

func (d *Driver) acquire(m *member, name string) error {
	c, err := m.client()
	if err != nil {
		return err
	}
	held, err := c.Acquire(d.ctx, name)
	if err != nil {
		return err
	}
	d.record(func(p *Progress) { p.Acquired++ })
	context.AfterFunc(held, func() {
		cause := context.Cause(held)
		d.record(func(p *Progress) { p.Lost, p.LastError = p.Lost+1, cause.Error() })
	})
	return nil
}
