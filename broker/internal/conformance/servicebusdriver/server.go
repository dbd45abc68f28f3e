package servicebusdriver

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"net"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	keyName = "test"
	key     = "dummy-key"
)

// Server imitates a Service Bus namespace of the Standard tier. Where the documentation allows
// several behaviors, it has the least convenient one: for example, a lock is lost with its
// connection, but the message stays hidden until the lock would have expired.
//
// It has no session receivers, partitions, transactions, deferral, expiry or filters, and ignores the
// session windows of AMQP. Its port serves AMQP and the administration API, with or without TLS.
type Server struct {
	Addr string
	// Certificate is the server's TLS certificate in PEM format.
	Certificate []byte

	t   testing.TB
	tls *tls.Config

	mu          sync.Mutex // guards all connections and queues
	queues      map[string]*queue
	topics      map[string]bool
	connections map[*connection]bool
	faults      map[Operation][]Fault
	opened      Opened
}

// Opened counts what clients have opened since the server started.
type Opened struct{ Connections, Senders int }

// Operation is a kind of request that can have a [Fault].
type Operation string

// The settlements have the names that the management link uses.
const (
	Send       Operation = "send"
	Renew      Operation = "renew"
	Complete   Operation = "completed"
	Abandon    Operation = "abandoned"
	DeadLetter Operation = "suspended"
	release    Operation = "released"
)

// Fault is a way in which a request fails.
type Fault int

// A lost request or response also ends its connection.
const (
	Throttle Fault = iota
	LoseRequest
	LoseResponse
)

// StartServer starts a server on a loopback port, and stops it when the test finishes.
func StartServer(t testing.TB) *Server {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	donor := httptest.NewTLSServer(nil) // It has a certificate for 127.0.0.1.
	donor.Close()
	s := &Server{
		Addr: listener.Addr().String(), t: t, tls: &tls.Config{Certificates: donor.TLS.Certificates},
		Certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}),
		queues:      map[string]*queue{}, connections: map[*connection]bool{}, faults: map[Operation][]Fault{},
		topics: map[string]bool{},
	}
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.expireLocks(ctx) })
	running.Go(func() {
		for {
			socket, err := listener.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { socket.Close() })
			running.Go(func() { s.serve(socket) })
		}
	})
	t.Cleanup(func() {
		stop()
		listener.Close()
		running.Wait()
	})
	return s
}

// ConnectionString returns the string with which an SDK connects without TLS.
func (s *Server) ConnectionString() string { return connectionString(s.Addr) }

func connectionString(addr string) string {
	return fmt.Sprintf("Endpoint=sb://%s;SharedAccessKeyName=%s;SharedAccessKey=%s;UseDevelopmentEmulator=true", addr, keyName, key)
}

type bufferedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c bufferedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

func (s *Server) serve(socket net.Conn) {
	defer socket.Close()
	const tlsHandshake = 0x16
	buffered := bufferedConn{socket, bufio.NewReader(socket)}
	switch first, err := buffered.reader.Peek(1); {
	case err != nil:
	case first[0] == tlsHandshake:
		s.serve(tls.Server(buffered, s.tls))
	case first[0] == 'A':
		s.serveAMQP(buffered)
	default:
		s.serveHTTP(buffered)
	}
}

func (s *Server) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *Server) expireLocks(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		s.locked(func() { s.expireBefore(time.Now()) })
	}
}

func (s *Server) expireBefore(now time.Time) {
	for _, q := range s.queues {
		for _, m := range q.locks {
			if m.lockedUntil.Before(now) {
				q.giveBack(m)
			}
		}
		q.dispatch()
	}
}

// ExpireLocks ends every lock now.
func (s *Server) ExpireLocks() { s.locked(func() { s.expireBefore(time.Now().Add(time.Hour)) }) }

// Create adds a queue, or a subscription if path has the form TOPIC/Subscriptions/NAME.
func (s *Server) Create(path string, e Entity) {
	e.LockDuration, e.MaxDeliveryCount = cmp.Or(e.LockDuration, time.Minute), cmp.Or(e.MaxDeliveryCount, 10)
	dead := newQueue(Entity{LockDuration: e.LockDuration}, nil)
	s.locked(func() { s.queues[pathOf(path)], s.queues[pathOf(path)+deadSuffix] = newQueue(e, dead), dead })
	if topic, _, ok := strings.Cut(pathOf(path), subscriptions); ok {
		s.CreateTopic(topic)
	}
}

// CreateTopic adds a topic, which confirms and discards messages until it has a subscription.
func (s *Server) CreateTopic(path string) { s.locked(func() { s.topics[pathOf(path)] = true }) }

// Delete removes an entity and detaches its links.
func (s *Server) Delete(path string) {
	path = pathOf(path)
	s.locked(func() {
		delete(s.queues, path)
		delete(s.queues, path+deadSuffix)
		s.detach(path, notFound(path))
	})
}

// Detach ends an entity's links with an AMQP error condition, as the service does when they are idle
// or their token has expired.
func (s *Server) Detach(path string, condition amqp.Symbol) {
	s.locked(func() { s.detach(pathOf(path), &refusal{condition: condition, description: "The link was detached."}) })
}

// DetachSilently ends the links that receive from a path, as if their detach frames were lost.
func (s *Server) DetachSilently(path string) {
	s.locked(func() { s.queues[pathOf(path)].consumers = nil })
}

// CloseConnections closes every connection with an AMQP error condition.
func (s *Server) CloseConnections(condition amqp.Symbol) {
	s.locked(func() {
		for c := range s.connections {
			for _, session := range c.sessions {
				session.end()
			}
			c.send(0, compose(codeClose, &refusal{condition: condition, description: "The connection was closed."}))
		}
	})
}

func (s *Server) detach(path string, cause *refusal) {
	for c := range s.connections {
		for _, session := range c.sessions {
			for _, l := range session.links {
				if strings.TrimSuffix(l.path, deadSuffix) == path {
					l.detach(cause)
				}
			}
		}
	}
}

// Counts returns the numbers of an entity's messages and dead letters, including locked ones.
func (s *Server) Counts(path string) (active, dead int) {
	s.locked(func() {
		q := s.queues[pathOf(path)]
		active, dead = len(q.messages), len(q.dead.messages)
	})
	return active, dead
}

// Sessions returns the session IDs of an entity's messages, in order.
func (s *Server) Sessions(path string) (ids []string) {
	s.locked(func() {
		for _, m := range s.queues[pathOf(path)].messages {
			if id := m.Properties.GroupID; id != nil {
				ids = append(ids, *id)
			}
		}
	})
	return ids
}

// Links returns the number of links that receive from an entity.
func (s *Server) Links(path string) (n int) {
	s.locked(func() {
		q := s.queues[pathOf(path)]
		q.dispatch() // It forgets the detached links.
		n = len(q.consumers)
	})
	return n
}

// Senders returns the number of links that send to an entity.
func (s *Server) Senders(path string) (n int) {
	s.locked(func() {
		for c := range s.connections {
			for _, session := range c.sessions {
				for _, l := range session.links {
					if l.path == pathOf(path) && !l.outgoing && !l.detached {
						n++
					}
				}
			}
		}
	})
	return n
}

// Opened returns the numbers of connections and sending links, including those that have ended.
func (s *Server) Opened() (opened Opened) {
	s.locked(func() { opened = s.opened })
	return opened
}

// AwaitClients waits until the clients have responded to [Server.Detach] and [Server.CloseConnections].
func (s *Server) AwaitClients() {
	require.Eventually(s.t, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		for c := range s.connections {
			if c.isClosing() {
				return false
			}
		}
		return true
	}, time.Minute, time.Millisecond)
}

// isClosing reports whether the connection has no sessions left, or has a half-detached link.
func (c *connection) isClosing() bool {
	for _, session := range c.sessions {
		for _, l := range session.links {
			if l.detached {
				return true
			}
		}
	}
	return len(c.sessions) == 0
}

// DropConnections ends every connection without a close frame, as a load balancer does.
func (s *Server) DropConnections() {
	s.locked(func() {
		for c := range s.connections {
			c.drop()
		}
	})
}

// Inject makes the next requests of one kind fail. The test fails unless those requests are made.
func (s *Server) Inject(op Operation, faults ...Fault) {
	s.locked(func() { s.faults[op] = append(s.faults[op], faults...) })
	s.t.Cleanup(func() { s.locked(func() { assert.Empty(s.t, s.faults[op], "unused faults of %q", op) }) })
}

// perform runs a request, subject to the next fault.
func (c *connection) perform(op Operation, request func() *refusal) *refusal {
	faults := c.server.faults[op]
	if len(faults) == 0 {
		return request()
	}
	c.server.faults[op] = faults[1:]
	if faults[0] != Throttle {
		c.drop()
	}
	if faults[0] == LoseResponse {
		return request()
	}
	return serverBusy
}
