package secure

import (
	"container/list"
	"crypto/tls"
	"errors"
	"io"
	"os"
	"runtime"
	"sync"
	"time"
)

// port is a port that serves clients. The Raft port has no queue, so replication and forwarded
// requests never wait behind clients.
type port int

const (
	grpcPort port = iota
	httpPort
	portCount
)

// maxHandshakeWait is long, because a dropped client only dials again. On the HTTP port, the wait
// counts toward the 15 s in which the first request must arrive.
var maxHandshakeWait = [portCount]time.Duration{grpcPort: 15 * time.Second, httpPort: 10 * time.Second}

const (
	// setupAfterWait restarts the port's timeout for connection setup, which a wait may have used
	// up. Both servers replace the deadline once the connection is set up.
	setupAfterWait = 5 * time.Second
	// maxEarlyBytes limits what a client may send between its hello and the node's reply.
	maxEarlyBytes = 16 << 10
)

var errHandshakeDropped = errors.New("the connection was closed while its TLS handshake was queued")

// handshakeQueue limits the computation of clients' handshakes to half of the CPUs, so that a burst
// cannot starve Raft. The newest goes first, because its client is the most likely to wait for the
// result. The ports alternate, so that a burst of gRPC clients does not delay HTTPS health probes.
type handshakeQueue struct {
	mu      sync.Mutex
	running int
	waiting [portCount]list.List // of *waiter, the oldest first
	last    port                 // the port whose waiter got the latest turn
	dropped uint64
}

type waiter struct {
	conn    *peekedConn
	hasTurn bool
}

// wake interrupts the read in which the waiter blocks. An error means that the connection is
// closed, which has the same effect.
func (w *waiter) wake() { _ = w.conn.SetReadDeadline(time.Unix(1, 0)) }

func maxHandshakes() int { return max(1, runtime.GOMAXPROCS(0)/2) }

// Handshakes returns how many clients' handshakes are queued, and how many have left the queue
// without being computed.
func (k *Keys) Handshakes() (waiting int, dropped uint64) {
	q := &k.handshakes
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting[grpcPort].Len() + q.waiting[httpPort].Len(), q.dropped
}

// admit waits for a turn. It runs once the whole hello has arrived, and the turn ends before the
// node writes its reply, so a slow client cannot hold one.
func (q *handshakeQueue) admit(hello *tls.ClientHelloInfo, p port) error {
	c := hello.Conn.(*peekedConn)
	if queued := q.enter(c, p); queued != nil {
		if !q.await(queued, p) {
			_ = c.Close() // Otherwise TLS sends an alert, which a client could take for a permanent error.
			return errHandshakeDropped
		}
		_ = c.SetDeadline(time.Now().Add(setupAfterWait)) // On a closed connection, the reply fails too.
	}
	c.turnIn = q
	if runtime.GOMAXPROCS(0) == 1 {
		runtime.Gosched() // Otherwise the other handshakes would queue in the scheduler, ahead of Raft.
	}
	return nil
}

// enter takes a free turn and returns nil, or queues the connection.
func (q *handshakeQueue) enter(c *peekedConn, p port) *list.Element {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.running < maxHandshakes() {
		q.running++
		return nil
	}
	_ = c.SetDeadline(time.Now().Add(maxHandshakeWait[p])) // On a closed connection, the read fails too.
	return q.waiting[p].PushBack(&waiter{conn: c})
}

// await reports whether a queued connection got a turn. It waits by reading, so that a connection
// leaves the queue as soon as either side closes it.
func (q *handshakeQueue) await(queued *list.Element, p port) bool {
	w := queued.Value.(*waiter)
	early, err := io.ReadAll(io.LimitReader(w.conn, maxEarlyBytes))
	w.conn.first = early
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case !w.hasTurn:
		q.waiting[p].Remove(queued)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return true
	default:
		q.passTurn()
	}
	q.dropped++
	return false
}

func (q *handshakeQueue) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.passTurn()
}

// passTurn gives a turn to the next waiter, or frees it. The caller holds q.mu.
func (q *handshakeQueue) passTurn() {
	for range portCount {
		q.last = (q.last + 1) % portCount
		if newest := q.waiting[q.last].Back(); newest != nil {
			w := q.waiting[q.last].Remove(newest).(*waiter)
			w.hasTurn = true
			w.wake()
			return
		}
	}
	q.running--
}

// dropWaiting ends the wait of a port's queued connections.
func (q *handshakeQueue) dropWaiting(p port) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for e := q.waiting[p].Front(); e != nil; e = e.Next() {
		e.Value.(*waiter).wake()
	}
}
