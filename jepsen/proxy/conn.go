package proxy

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

const (
	// pieceBytes is how much is read at once.
	pieceBytes = 16 << 10
	// queuePieces is how many pieces wait in each direction, those on their way with a delay among them. Beyond it the
	// sender feels that nobody reads.
	queuePieces = 256
)

// errReset asks for the reset of the connection.
var errReset = errors.New("proxy: reset")

// conn is a pair of connections, from the client and to the target.
type conn struct {
	proxy  *Proxy
	client *net.TCPConn
	ctx    context.Context // until abort
	cancel context.CancelFunc
	once   sync.Once

	mu     sync.Mutex
	target *net.TCPConn // nil until it is reached
}

func newConn(ctx context.Context, p *Proxy, client *net.TCPConn) *conn {
	c := &conn{proxy: p, client: client}
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c
}

// abort resets both sides and ends everything that works for them. It tells whether it was the first to do so.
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

// run passes bytes until both directions have ended.
func (c *conn) run() {
	defer c.abort()
	if c.hole() {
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

// hole keeps a connection that came in during a cut until no direction is cut. It tells whether it did.
func (c *conn) hole() bool {
	fell := false
	for again := true; again; {
		again = false
		for d := range c.proxy.dials {
			if s := c.proxy.dials[d].now.Load(); s.Cut {
				fell, again = true, true
				select {
				case <-s.replaced:
				case <-c.ctx.Done():
					return true
				}
			}
		}
	}
	return fell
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

// piece is what one read returned; the last one has no bytes and says why there are no more.
type piece struct {
	bytes []byte
	at    time.Time
	end   error
}

// pump moves the bytes of one direction. read owns the source, write everything else.
type pump struct {
	conn     *conn
	way      Direction
	src, dst *net.TCPConn
	queue    chan piece

	setting *setting
	holed   bool      // by Cut
	held    bool      // by Hold
	struck  bool      // by Drop
	until   time.Time // the end of the window, when struck
}

func newPump(c *conn, way Direction, src, dst *net.TCPConn) *pump {
	return &pump{conn: c, way: way, src: src, dst: dst, queue: make(chan piece, queuePieces)}
}

// read takes pieces from the source until it ends.
func (f *pump) read() {
	for {
		b := make([]byte, pieceBytes)
		n, err := f.src.Read(b)
		if n > 0 && !f.put(piece{bytes: b[:n], at: time.Now()}) {
			return
		}
		if err != nil {
			f.put(piece{end: err, at: time.Now()})
			return
		}
	}
}

func (f *pump) put(p piece) bool {
	select {
	case f.queue <- p:
		return true
	case <-f.conn.ctx.Done():
		return false
	}
}
