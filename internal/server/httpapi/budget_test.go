package httpapi

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// served is the HTTP API of a one-node cluster with the users greedy, quiet and root.
type served struct {
	t *testing.T
	*memcluster.Cluster
	handler http.Handler
}

func serveUsers(t *testing.T, test func(*testing.T, *served)) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		c.Leader()
		var changes []*kvoncev1.AccessChange
		for _, name := range []string{"greedy", "quiet", "root"} {
			grant := &kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte("k"), Beginning: true}
			if name == "root" {
				grant = &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER}
			}
			changes = append(changes,
				&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: []*kvoncev1.Grant{grant}}}},
				&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
				&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: name, Hash: []byte(access.HashOf(name))}}})
		}
		changes = append(changes, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
		c.Settled(transport.Caller{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{
			Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: &kvoncev1.ChangeAccess{Changes: changes}}}}})
		test(t, &served{t, c, NewServer(c.Leader().Service, prometheus.NewRegistry()).Handler})
	})
}

func (s *served) request(user, method, target string, body io.Reader) *http.Request {
	r := httptest.NewRequestWithContext(s.t.Context(), method, target, body)
	r.Header.Set("Authorization", "Bearer "+user)
	return r
}

func (s *served) do(user, method, target, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, s.request(user, method, target, strings.NewReader(body)))
	return w
}

func (s *served) metrics() string { return s.do("root", http.MethodGet, "/metrics", "").Body.String() }

// peer is the connection of a client. If it is stalled, it neither sends a body nor accepts a large
// write until its deadline is moved to the present.
type peer struct {
	*httptest.ResponseRecorder
	stalled bool
	ctx     context.Context
	cut     context.CancelFunc

	mu      sync.Mutex
	blocked bool
	large   *byte // the start of the first large write
	bytes   int
}

// connect starts a request and waits until the server is idle.
func (s *served) connect(user, method, target string, stalled bool) *peer {
	p := &peer{ResponseRecorder: httptest.NewRecorder(), stalled: stalled}
	p.ctx, p.cut = context.WithCancel(s.t.Context())
	r := s.request(user, method, target, nil)
	if method == http.MethodPut {
		r.Body, r.ContentLength = io.NopCloser(p), 1<<20
		if strings.HasSuffix(target, "small") {
			r.ContentLength = 1
		}
	}
	go s.handler.ServeHTTP(p, r)
	synctest.Wait()
	return p
}

func (p *peer) block() error {
	p.update(func() { p.blocked = true })
	defer p.update(func() { p.blocked = false })
	<-p.ctx.Done()
	return os.ErrDeadlineExceeded
}

func (p *peer) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *peer) Read([]byte) (int, error) { return 0, p.block() }

func (p *peer) Write(b []byte) (int, error) {
	p.update(func() {
		if p.bytes += len(b); len(b) > 10_000 && p.large == nil {
			p.large = &b[0]
		}
	})
	if p.stalled && len(b) > 10_000 {
		return 0, p.block()
	}
	return len(b), nil
}

func (p *peer) SetReadDeadline(t time.Time) error { return p.SetWriteDeadline(t) }

func (p *peer) SetWriteDeadline(t time.Time) error {
	if !t.After(time.Now()) {
		p.cut()
	}
	return nil
}

func countBlocked(peers []*peer) (n int) {
	synctest.Wait()
	for _, p := range peers {
		p.update(func() {
			if p.blocked {
				n++
			}
		})
	}
	return n
}

func TestGreedyUserLeavesRequestSlotsForOthers(t *testing.T) {
	serveUsers(t, func(t *testing.T, s *served) {
		var greedy []*peer
		for range 600 {
			greedy = append(greedy, s.connect("greedy", http.MethodPut, "/v1/kv/k/small", true))
		}
		// The user's own writes do not make its registrations expire.
		c := newHTTPClient(t, s.handler)
		c.token = "greedy"
		c.want("200", c.registered("").call("POST /v1/clients/keepalive", ""))
		require.Equal(t, http.StatusCreated, s.do("quiet", http.MethodPut, "/v1/kv/k", "v").Code)
		for range 100 {
			s.connect("quiet", http.MethodPut, "/v1/kv/k/small", true)
		}
		require.Equal(t, http.StatusOK, s.do("root", http.MethodGet, "/v1/kv/k", "").Code)
		require.Contains(t, s.metrics(), `kvonce_rejections_total{resource="http_requests"} 393`)
		require.Contains(t, s.metrics(), `kvonce_http_errors_total{code="BUSY"} 393`)

		for _, p := range greedy[20:] {
			p.cut()
		}
		synctest.Wait()
		require.Equal(t, http.StatusNoContent, s.do("greedy", http.MethodPut, "/v1/kv/k", "v").Code, "with fewer requests in flight")
	})
}

func TestLargeEventIsEncodedOnceForAllWatchers(t *testing.T) {
	serveUsers(t, func(t *testing.T, s *served) {
		var watchers []*peer
		for i, query := range []string{"key=key", "prefix=k", "prefix=ke", "key=key"} {
			watchers = append(watchers, s.connect("quiet", http.MethodGet, "/v1/watch?"+query, i%2 == 0))
		}
		s.do("quiet", http.MethodPut, "/v1/kv/key", strings.Repeat("v", 100_000))
		require.Equal(t, 2, countBlocked(watchers))
		for _, w := range watchers {
			require.Same(t, watchers[0].large, w.large)
		}
		require.Greater(t, watchers[1].bytes, 100_000)
	})
}

// Each stalled client holds its own copy of a 1 MiB value. They belong to the same user as the
// healthy client, as they do without authentication.
func TestStalledClientsAreBoundedPerNodeAndStarveNobody(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const clients = 100
	value := strings.Repeat("v", 1<<20)
	for _, x := range []struct{ method, target, resource string }{
		{http.MethodGet, "/v1/watch?key=key&list=true", "watch_bytes"},
		{http.MethodGet, "/v1/kv?prefix=k", "response_bytes"},
		{http.MethodPut, "/v1/kv/key", "request_bytes"},
	} {
		t.Run(x.resource, func(t *testing.T) {
			serveUsers(t, func(t *testing.T, s *served) {
				s.do("greedy", http.MethodPut, "/v1/kv/key", value)
				healthy := s.connect("greedy", http.MethodGet, "/v1/watch?key=key", false)
				var stalled []*peer
				for range clients {
					stalled = append(stalled, s.connect("greedy", x.method, x.target, true))
				}
				require.InDelta(t, 45, countBlocked(stalled), 25)

				require.Equal(t, http.StatusNoContent, s.do("greedy", http.MethodPut, "/v1/kv/key", value).Code)
				require.True(t, bytes.Contains(s.do("greedy", http.MethodGet, "/v1/kv/key", "").Body.Bytes(), []byte(value)))
				time.Sleep(5 * time.Second)
				healthy.update(func() { require.Greater(t, healthy.bytes, len(value)) })
				require.False(t, errors.Is(healthy.ctx.Err(), context.Canceled), "a healthy watcher must not be evicted")
				require.Regexp(t, `kvonce_evictions_total\{resource="`+x.resource+`"\} [1-9]`, s.metrics())
			})
		})
	}
}
