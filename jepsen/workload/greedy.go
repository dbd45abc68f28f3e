package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
)

const (
	// GreedyPrefix starts the names of the greedy tenant's keys and consumers.
	GreedyPrefix = "greedy/"
	// LeakedClient is the name of the clients that LeakClients registers.
	LeakedClient = "leaked"
	// importers is the number of messages that an import has in flight.
	importers = 32
)

// Greedy is a tenant that takes as much of a shared resource as the cluster allows. Its traffic is
// not recorded: the checkers look at what happens to everyone else.
type Greedy struct {
	Open   Opener
	Client *client.Client
	// Token authenticates its HTTP requests.
	Token string
}

// Import processes messages with incompressible results of the given size. It retries each message
// until ctx is done, and returns how many it processed.
func (g *Greedy) Import(ctx context.Context, consumer string, messages, resultBytes int) int {
	var next, done atomic.Int64
	var wg sync.WaitGroup
	for range importers {
		wg.Go(func() {
			for i := next.Add(1); i <= int64(messages) && ctx.Err() == nil; i = next.Add(1) {
				m, result := client.Message{Key: fmt.Sprint(i)}, client.RecordResult(uniqueResult(uint64(i), resultBytes))
				for ; ctx.Err() == nil; Sleep(ctx, holdPause) {
					if _, err := g.Client.Consumer(consumer).Process(ctx, m, g.Client.Txn(), result); err == nil {
						done.Add(1)
						break
					}
				}
			}
		})
	}
	wg.Wait()
	return int(done.Load())
}

// LeakClients registers clients with a TTL of a day and abandons them, until the cluster rejects
// one. It returns nil if the reason is a full registry.
func (g *Greedy) LeakClients(ctx context.Context) error {
	for {
		if err := g.leakClient(ctx); errors.Is(err, client.ErrClientsFull) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (g *Greedy) leakClient(ctx context.Context) error {
	connected, disconnect := context.WithCancel(ctx)
	defer disconnect()
	dial := func(_ context.Context, address string) (net.Conn, error) {
		conn, err := dialDirectly(connected, address)
		return &severable{Conn: conn, ctx: connected}, err
	}
	c, err := g.Open(ctx, client.WithName(LeakedClient), client.WithTTL(24*time.Hour), client.WithEagerRegistration(),
		client.WithoutWaitingForRoom(), client.WithDialOptions(grpc.WithContextDialer(dial)))
	if err == nil {
		disconnect()
		closeWithin(c, 0)
	}
	return err
}

// severable is a connection that sends nothing once ctx is done, so that its client cannot
// deregister.
type severable struct {
	net.Conn
	ctx context.Context
}

// Write implements net.Conn.
func (c *severable) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// CollectDeadLetters permanently rejects large messages until the cluster refuses to store another.
// It returns nil if the reason is a quota.
func (g *Greedy) CollectDeadLetters(ctx context.Context, consumer string) error {
	reject := func(context.Context, *client.Work) ([]byte, error) {
		return nil, client.GiveUp(errors.New("malformed"))
	}
	// Smaller and smaller messages use up what the larger ones leave.
	for i, size := 0, 60<<10; size > 0; i++ {
		_, err := g.Client.Consumer(consumer).Handle(ctx, client.Message{Key: fmt.Sprint(i), Body: make([]byte, size)}, reject)
		if errors.Is(err, client.ErrInboxFull) && !errors.Is(err, client.ErrPaused) {
			size /= 4
		} else if !errors.Is(err, client.ErrDead) {
			return err
		}
	}
	return nil
}

// Crowd is a group of concurrent HTTP clients.
type Crowd struct {
	client    *http.Client
	token     string
	cancel    context.CancelFunc
	running   sync.WaitGroup
	responses atomic.Int64
}

func (g *Greedy) crowd(ctx context.Context, size int, member func(context.Context, *Crowd, int)) *Crowd {
	c := &Crowd{client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: size}}, token: g.Token}
	ctx, c.cancel = context.WithCancel(ctx)
	for i := range size {
		c.running.Go(func() {
			for ; ctx.Err() == nil; Sleep(ctx, retryPause) {
				member(ctx, c, i)
			}
		})
	}
	return c
}

// Writers starts clients that keep writing to the node with the given HTTP address.
func (g *Greedy) Writers(ctx context.Context, address string, size int) *Crowd {
	return g.crowd(ctx, size, func(ctx context.Context, c *Crowd, i int) {
		c.request(ctx, http.MethodPut, fmt.Sprint("http://", address, "/v1/kv/", GreedyPrefix, i), []byte("x"), drain)
	})
}

// Watchers starts clients that watch a key at the node with the given HTTP address. Every second
// one never reads its events.
func (g *Greedy) Watchers(ctx context.Context, address, key string, size int) *Crowd {
	return g.crowd(ctx, size, func(ctx context.Context, c *Crowd, i int) {
		read := drain
		if i%2 == 1 {
			read = func(io.Reader) { <-ctx.Done() }
		}
		c.request(ctx, http.MethodGet, fmt.Sprint("http://", address, "/v1/watch?key=", key), nil, read)
	})
}

func drain(body io.Reader) { _, _ = io.Copy(io.Discard, body) } // the caller retries in any case

func (c *Crowd) request(ctx context.Context, method, url string, body []byte, read func(io.Reader)) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	r, err := c.client.Do(request)
	if err != nil {
		return
	}
	defer r.Body.Close()
	if r.StatusCode < http.StatusMultipleChoices {
		c.responses.Add(1)
		read(r.Body)
	}
}

// Served returns an error if fewer than the given number of requests have succeeded.
func (c *Crowd) Served(least int) error {
	if n := c.responses.Load(); n < int64(least) {
		return fmt.Errorf("%d requests succeeded, expected at least %d", n, least)
	}
	return nil
}

// Stop stops the clients and closes their connections.
func (c *Crowd) Stop() {
	c.cancel()
	c.running.Wait()
	c.client.CloseIdleConnections()
}
