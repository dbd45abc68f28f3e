package middleware

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// shop is a test HTTP service that runs as several processes.
type shop struct {
	t         *testing.T
	file      string
	processes []string // listen address of each process
}

func newShop(t *testing.T, processes int) *shop {
	s := &shop{t: t, file: filepath.Join(t.TempDir(), "outside")}
	for range processes {
		cmd := exec.Command(os.Args[0], s.file)
		cmd.Stderr = t.Output()
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			_ = cmd.Process.Kill() // the process may have exited already
			_ = cmd.Wait()
		})
		address, err := bufio.NewReader(out).ReadString('\n')
		require.NoError(t, err)
		s.processes = append(s.processes, strings.TrimSpace(address))
	}
	return s
}

// httpResult is the part of an HTTP response that the tests check.
type httpResult struct {
	status                       int
	body, code, replayed         string
	cookie, location, retryAfter string
}

func (s *shop) post(process int, path, tenant, key, body string) (httpResult, error) {
	return s.postWith(s.t.Context(), process, path, tenant, key, body)
}

func (s *shop) postWith(ctx context.Context, process int, path, tenant, key, body string) (httpResult, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.processes[process]+path, strings.NewReader(body))
	require.NoError(s.t, err)
	r.Header.Set("Tenant", tenant)
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	out, err := http.DefaultClient.Do(r)
	if err != nil {
		return httpResult{}, err
	}
	defer func() { _ = out.Body.Close() }()
	b, err := io.ReadAll(out.Body)
	a := httpResult{status: out.StatusCode, body: string(b), replayed: out.Header.Get("Idempotent-Replayed"),
		cookie: out.Header.Get("Set-Cookie"), location: out.Header.Get("Location"), retryAfter: out.Header.Get("Retry-After")}
	if _, rest, ok := strings.Cut(a.body, `"code":"`); ok {
		a.code, _, _ = strings.Cut(rest, `"`)
	}
	return a, err
}

// mustPost is like the post method but fails the test on error.
func (s *shop) mustPost(process int, path, tenant, key, body string) httpResult {
	s.t.Helper()
	a, err := s.post(process, path, tenant, key, body)
	require.NoError(s.t, err)
	return a
}

// effects returns the side effects that the service logged for requests with the given body, one
// per line.
func (s *shop) effects(body string) (lines []string) {
	b, err := os.ReadFile(s.file)
	require.NoError(s.t, err)
	for line := range strings.Lines(string(b)) {
		if strings.HasSuffix(line, " "+body+"\n") {
			lines = append(lines, line)
		}
	}
	return lines
}

func TestRetryResponseDependsOnFirstResponse(t *testing.T) {
	s := newShop(t, 2)
	for _, c := range []struct {
		body          string
		first, repeat httpResult
		effects       int
	}{
		{"ok", httpResult{status: 201, body: "charged for a", location: "/charges/17"}, httpResult{status: 201, body: "charged for a", location: "/charges/17", replayed: "true"}, 1},
		{"declined", httpResult{status: 402, body: "no money\n", location: "/charges/17"}, httpResult{status: 402, body: "no money\n", location: "/charges/17", replayed: "true"}, 1},
		{"busy", httpResult{status: 429, body: "later\n", location: "/charges/17"}, httpResult{status: 409, code: "UNCERTAIN", retryAfter: "60"}, 1},
		{"overloaded", httpResult{status: 503, body: "no connection to the bank\n", location: "/charges/17"}, httpResult{status: 503, body: "no connection to the bank\n", location: "/charges/17"}, 2},
		{"fail", httpResult{status: 502, body: "the bank is down\n", location: "/charges/17"}, httpResult{status: 409, code: "UNCERTAIN", retryAfter: "60"}, 1},
		{"long", httpResult{status: 200, body: strings.Repeat("x", 1001), location: "/charges/17"}, httpResult{status: 410, code: "ANSWER_GONE", replayed: "true"}, 1},
	} {
		first, repeat := s.mustPost(0, "/charges", "a", c.body, c.body), s.mustPost(1, "/charges", "a", c.body, c.body)
		require.Contains(t, first.cookie, "secret")
		first.cookie = ""
		if c.effects == 1 {
			require.Empty(t, repeat.cookie)
		}
		repeat.cookie = ""
		if repeat.code != "" {
			repeat.body = ""
		}
		require.Equal(t, []httpResult{c.first, c.repeat}, []httpResult{first, repeat}, c.body)
		require.Len(t, s.effects(c.body), c.effects)
	}
	require.Equal(t, "IDEMPOTENCY_KEY_REQUIRED", s.mustPost(0, "/charges", "a", "", "ok").code)
	require.Equal(t, "INVALID_ARGUMENT", s.mustPost(0, "/charges", "a", "a b", "ok").code)
	other := s.mustPost(0, "/charges", "a", "ok", "more")
	require.Equal(t, []any{422, "IDEMPOTENCY_KEY_REUSED"}, []any{other.status, other.code})
	require.Empty(t, s.effects("more"))
	c := open(t)
	for d, err := range c.Inbox().DeadLetters(t.Context(), "shop") {
		t.Errorf("unexpected dead letter for a conflict that was reported to the caller: %+v %v", d, err)
	}
}

func open(t *testing.T) *client.Client {
	c, err := client.Open(t.Context(), cluster)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close(context.Background())) })
	return c
}

// The same key identifies a different request when the tenant or the route differs, even if
// everything else is equal.
func TestKeysAreScopedToTenantAndRoute(t *testing.T) {
	s := newShop(t, 1)
	for _, tenant := range []string{"alice", "bob", "alice"} {
		require.Equal(t, "charged for "+tenant, s.mustPost(0, "/charges", tenant, "k", "tenants").body)
	}
	require.Empty(t, s.mustPost(0, "/mails", "alice", "k", "tenants").replayed)
	lines := s.effects("tenants")
	slices.Sort(lines)
	require.Len(t, slices.Compact(lines), 3, "each request must have its own downstream key")
}

// When duplicates are sent concurrently to different processes, the side effect happens only once,
// and all duplicates eventually get the same response.
func TestConcurrentDuplicatesRunOnce(t *testing.T) {
	s := newShop(t, 2)
	var callers sync.WaitGroup
	for i := range 16 {
		callers.Go(func() {
			for {
				a, err := s.post(i%2, "/charges", "a", "same-time", "same-time")
				switch {
				case err == nil && a.status == http.StatusConflict && a.retryAfter == "1":
					<-time.After(5 * time.Millisecond) // the first attempt is still running
					continue
				case err != nil || a.status != http.StatusCreated:
					t.Errorf("%+v %v", a, err)
				}
				return
			}
		})
	}
	callers.Wait()
	require.Len(t, s.effects("same-time"), 1)
}

// While a request is running, duplicates get 409 with Retry-After. The request continues when its
// caller disconnects, so a retry gets the stored response.
func TestRequestCompletesAfterCallerDisconnects(t *testing.T) {
	s := newShop(t, 2)
	ctx, hangUp := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := s.postWith(ctx, 0, "/charges", "a", "wait", "wait")
		ended <- err
	}()
	require.Eventually(t, func() bool {
		_, err := os.Stat(s.file)
		return err == nil
	}, time.Minute, time.Millisecond)
	again := s.mustPost(1, "/charges", "a", "wait", "wait")
	require.Equal(t, []any{409, "IN_PROGRESS", "1"}, []any{again.status, again.code, again.retryAfter})
	hangUp()
	require.ErrorIs(t, <-ended, context.Canceled)
	require.NoError(t, os.WriteFile(s.file+".go", nil, 0o600))
	require.Eventually(t, func() bool {
		again = s.mustPost(1, "/charges", "a", "wait", "wait")
		return again.code != "IN_PROGRESS"
	}, time.Minute, 5*time.Millisecond)
	require.Equal(t, httpResult{status: 201, body: "charged for a", location: "/charges/17", replayed: "true"}, again)
	require.Len(t, s.effects("wait"), 1)
}

// If a process crashes after its side effect, the request becomes uncertain and is not run again,
// unless the route is Rerunnable.
func TestCrashAfterSideEffectLeavesRequestUncertain(t *testing.T) {
	slow.Test(t)
	c := open(t)
	for path, want := range map[string]httpResult{
		"/charges": {status: 409, code: "UNCERTAIN", retryAfter: "60"},
		"/mails":   {status: 201, body: "charged for a", location: "/charges/17"},
	} {
		s := newShop(t, 2)
		_, err := s.post(0, path, "a", "die", "die")
		require.Error(t, err)
		var last httpResult
		require.Eventually(t, func() bool {
			last = s.mustPost(1, path, "a", "die", "die")
			return last.code != "IN_PROGRESS"
		}, time.Minute, 50*time.Millisecond)
		last.cookie = ""
		if last.code != "" {
			last.body = ""
		}
		require.Equal(t, want, last)
		lines := s.effects("die")
		if want.code == "" {
			require.Len(t, lines, 2)
			require.Equal(t, lines[0], lines[1], "both runs must use the same downstream key")
			continue
		}
		require.Len(t, lines, 1)
		for m, err := range c.Inbox().Messages(t.Context(), "shop", client.MessageUncertain, 0) {
			require.NoError(t, err)
			if strings.HasPrefix(lines[0], m.DownstreamKey) {
				_, err = c.Inbox().ResolveApplied(t.Context(), "shop", m.Key, []byte("charged, says the bank"))
				require.NoError(t, err)
			}
		}
		require.Equal(t, httpResult{status: 200, body: "charged, says the bank", replayed: "true"}, s.mustPost(1, path, "a", "die", "die"))
	}
}

// A panic propagates to the server, as it would without the middleware, and leaves the request
// uncertain.
func TestPanicLeavesRequestUncertain(t *testing.T) {
	s := newShop(t, 1)
	_, err := s.post(0, "/charges", "a", "panic", "panic")
	require.Error(t, err)
	require.Equal(t, "UNCERTAIN", s.mustPost(0, "/charges", "a", "panic", "panic").code)
	require.Len(t, s.effects("panic"), 1)
}
