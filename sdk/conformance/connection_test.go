//go:build unix

package conformance

import (
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// downEndpoint returns the URL of a node that is not running.
func (e *env) downEndpoint() string { return "https://" + e.cluster.spare().HTTPAddress() }

func testEndpoints(e *env) {
	broken := startProxy(e.T, e.cluster, e.cluster.certs)
	broken.always(anyRoute, notReady)
	working := startProxy(e.T, e.cluster, e.cluster.certs)
	endpoints := " " + e.downEndpoint() + ", " + broken.url + "/ ," + working.url + "/\n"
	c := e.connect(object{"endpoints": endpoints, "token": e.cluster.tokens["app"] + "\n"})
	c.increment(e.key("counter")).returns("1")

	// A client also switches endpoints when a response is slow, which can happen on a loaded
	// machine.
	allowed := len(broken.received(anyRoute)) + 2
	for n := 2; n <= 20; n++ {
		began := time.Now()
		c.increment(e.key("counter")).returns(strconv.Itoa(n))
		allowed += int(time.Since(began) / attemptLimit)
	}
	require.LessOrEqual(e, len(broken.received(anyRoute)), allowed, "the client must keep using the endpoint that worked")
}

// withoutSlowAttempt runs a call that must fail, and returns it. On a loaded machine, a single
// attempt can time out, which makes the outcome unknown. The call is therefore repeated if its
// outcome is unknown and it lasted longer than attemptLimit.
func withoutSlowAttempt(e *env, start func() *call) (c *call) {
	e.Helper()
	eventually(e.T, "a call fails with a known outcome", func() bool {
		began := time.Now()
		c = start()
		return c.fails().Outcome != "unknown" || time.Since(began) < attemptLimit
	})
	return c
}

// unsent runs a call that cannot connect, and returns its failure.
func unsent(e *env, start func() *call) failure {
	e.Helper()
	if e.driver.tracksSending {
		return start().failsWith(failure{})
	}
	return withoutSlowAttempt(e, start).failsWith(failure{})
}

// A write that provably reached no node must not report an unknown outcome.
func testUnreachableCluster(e *env) {
	c := e.connect(object{"endpoints": e.downEndpoint()})
	got := unsent(e, func() *call { return c.increment(e.key("counter"), timingOut) })
	require.Contains(e, []string{"refused", "not_applied"}, got.Outcome, "%+v", got)
}

func testAuthentication(e *env) {
	const wrongToken = "kvonce_not_a_token_of_this_cluster"
	key := e.key("key")
	for _, token := range []any{wrongToken, omitted{}} {
		c := e.connect(object{"token": token})
		for _, start := range []func() *call{
			func() *call { return c.get(key) },
			func() *call { return c.put(key, "value") },
			func() *call { return e.deliver(c) },
		} {
			call := withoutSlowAttempt(e, start)
			got := call.failsWith(failure{Code: "UNAUTHENTICATED", Status: http.StatusUnauthorized})
			require.NotEqual(e, "unknown", got.Outcome)
			require.NotContains(e, got.Message, wrongToken)
			require.Zero(e, count("started", call))
		}
	}

	reader := e.connect(object{"token": e.cluster.tokens["reader"]})
	denied := failure{Code: "NOT_ALLOWED", Status: http.StatusForbidden}
	require.NotContains(e, reader.put(key, "value").failsWith(denied).Message, e.cluster.tokens["reader"])
	require.Equal(e, "retry", e.deliver(reader).failsWith(denied).Action, "a missing permission must not consume a message")
	reader.get(key).returns(nil)
}

// A client, its session and its watch outlive the token with which they started.
func testTokenRotation(e *env) {
	user, file, key := strings.ToLower(e.unique), filepath.Join(e.TempDir(), "token"), e.key("counter")
	save := func(token string) { require.NoError(e, os.WriteFile(file, []byte("\ufeff"+token+"\r\n"), 0o600)) }
	e.cluster.kvclient(e.T, "user", "set", user, "app")
	old, next := e.cluster.kvclient(e.T, "token", "create", user), e.cluster.kvclient(e.T, "token", "create", user)
	e.cluster.catchUp(e.T)
	save(old)
	c := e.connect(object{"token": omitted{}, "token_file": file})
	s := c.session()
	lifetime := s.putEphemeral(e.key("member"))
	var w *call
	if !e.driver.basic {
		w = c.startWatch(object{"key": key})
	}

	save(next)
	hash := sha256.Sum256([]byte(strings.TrimSpace(old)))
	e.cluster.kvclient(e.T, "token", "delete", hex.EncodeToString(hash[:]))
	e.cluster.catchUp(e.T)
	s.increment(key).returns("1")
	save("") // A file can be empty or missing while it is being replaced.
	c.increment(key).returns("2")
	require.NoError(e, os.Remove(file))
	c.increment(key).returns("3")
	lifetime.send("check").succeeds()
	s.send("close").succeeds()
	if w != nil {
		eventually(e.T, "the watch has every change", func() bool { return w.finished() || len(w.changes()) == 3 })
		w.proceed()
		w.succeeds()
	}
}

func testUntrustedCA(e *env) {
	p := startProxy(e.T, e.cluster, newCA(e.T, "n1"))
	// The timeout is so long that the test would time out if the client retried after the
	// certificate error.
	c := e.connect(object{"endpoints": p.url, "timeout_ms": time.Hour.Milliseconds()})
	got := unsent(e, func() *call { return c.put(e.key("key"), "value") })
	require.Contains(e, strings.ToLower(got.Message), "certificate")
	require.Contains(e, []string{"refused", "not_applied"}, got.Outcome, "%+v", got)
	require.Empty(e, p.received(anyRoute))
}

func testRedirect(e *env) {
	target := startProxy(e.T, e.cluster, e.cluster.certs)
	c, p := e.proxied()
	p.always(anyRoute, func(x *transit) {
		x.respond(httpResponse{status: http.StatusTemporaryRedirect, header: http.Header{"Location": {target.url + x.request.uri}}})
	})
	read, write := c.get(e.key("key")), c.put(e.key("key"), "value")
	read.failsWith(failure{})
	write.failsWith(failure{})
	require.NotEmpty(e, p.received(anyRoute))
	require.Empty(e, target.received(anyRoute))
}
