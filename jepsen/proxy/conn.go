package proxy

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

const (
	// chunkBytes is the size of one read from a connection.
	chunkBytes = 16 << 10
	// queueChunks limits how many chunks are queued in each direction, including delayed ones. When
	// the queue is full, the proxy stops reading, which applies backpressure to the sender.
	queueChunks = 256
)

// errReset signals that the connection must be reset.
var errReset = errors.New("proxy: reset")

// conn is a proxied connection: one TCP connection from the client and one to the target.
type conn struct {
	proxy  *Proxy
	client *net.TCPConn
	ctx    context.Context // canceled by abort
	cancel context.CancelFunc
	once   sync.Once

	mu     sync.Mutex
	target *net.TCPConn // nil until connected
}

func newConn(ctx context.Context, p *Proxy, client *net.TCPConn) *conn {
	c := &conn{proxy: p, client: client}
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c
}

// abort resets both sides and stops their goroutines. It reports whether this was the first call.
func (c *conn) abort() (first bool) {
	c.once.Do(func() {
		first = true
		c.cancel()
		reset(c.client)
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.target != nil {
			reset(c.target)
		}
	})
	return first
}

func (c *conn) reset() {
	if c.abort() {
		c.proxy.count(func(s *Stats) { s.Reset++ })
	}
}

// run forwards data until both directions are closed.
func (c *conn) run() {
	defer c.abort()
	if c.waitOutCut() {
		return
	}
	target, err := c.dial()
	if err != nil {
		return
	}
	var wg sync.WaitGroup
	for _, f := range []*pump{newPump(c, ToTarget, c.client, target), newPump(c, ToClient, target, c.client)} {
		wg.Go(f.read)
		wg.Go(func() {
			if err := f.write(); err != nil {
				c.reset()
			}
		})
	}
	wg.Wait()
}

// waitOutCut blocks a new connection while either direction is cut. It reports whether the
// connection had to wait.
func (c *conn) waitOutCut() bool {
	wasCut := false
	for again := true; again; {
		again = false
		for d := range c.proxy.flows {
			if s := c.proxy.flows[d].current.Load(); s.Cut {
				wasCut, again = true, true
				select {
				case <-s.replaced:
				case <-c.ctx.Done():
					return true
				}
			}
		}
	}
	return wasCut
}

func (c *conn) dial() (*net.TCPConn, error) {
	d := net.Dialer{Timeout: dialTimeout}
	raw, err := d.DialContext(c.ctx, "tcp", c.proxy.target.Load().(string))
	if err != nil {
		return nil, err
	}
	target := raw.(*net.TCPConn)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.target = target
	if c.ctx.Err() != nil {
		reset(target)
		return nil, net.ErrClosed
	}
	return target, nil
}

// chunk is the result of one read. The last chunk of a stream has no bytes, and holds the error
// that ended the stream.
type chunk struct {
	bytes []byte
	at    time.Time
	err   error
}

// pump forwards one direction of a connection. The reading goroutine owns src, and the writing
// goroutine owns the remaining state.
type pump struct {
	conn      *conn
	direction Direction
	src, dst  *net.TCPConn
	queue     chan chunk

	setting  *setting
	lostData bool      // Flow.Cut discarded data
	held     bool      // Flow.Hold matched this connection
	dropping bool      // Flow.Drop selected this connection
	resetAt  time.Time // when to reset the connection, if it is being dropped
}

func newPump(c *conn, direction Direction, src, dst *net.TCPConn) *pump {
	return &pump{conn: c, direction: direction, src: src, dst: dst, queue: make(chan chunk, queueChunks)}
}

// read queues chunks from src until the stream ends.
func (f *pump) read() {
	for {
		b := make([]byte, chunkBytes)
		n, err := f.src.Read(b)
		if n > 0 && !f.put(chunk{bytes: b[:n], at: time.Now()}) {
			return
		}
		if err != nil {
			f.put(chunk{err: err, at: time.Now()})
			return
		}
	}
}

func (f *pump) put(p chunk) bool {
	select {
	case f.queue <- p:
		return true
	case <-f.conn.ctx.Done():
		return false
	}
}
