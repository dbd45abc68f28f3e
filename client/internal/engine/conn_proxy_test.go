package engine_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
)

const proxyCredentials = "ada:hunter2"

func TestConnectionErrorNamesTheProxy(t *testing.T) {
	if !isOwnProcess(t) { // Go reads the proxy variables only once.
		return
	}
	proxy := startDenyingProxy(t)
	t.Setenv("HTTPS_PROXY", "http://"+proxyCredentials+"@"+proxy.addr)
	// Only the fake resolver knows these names, so no case can reach another host.
	node, exempt := fake.HostName(0, proxy.addr), fake.HostName(0, proxy.addr)
	t.Setenv("NO_PROXY", exempt)

	t.Run("denied", func(t *testing.T) {
		_, err := openFor(t, WithEndpoints(node)).Status(t.Context(), node)
		require.ErrorContains(t, err, "the proxy responded with 403 Forbidden")
		require.NotContains(t, err.Error(), base64.StdEncoding.EncodeToString([]byte(proxyCredentials)))
	})
	for _, silent := range []bool{false, true} {
		t.Run(fmt.Sprint("silent=", silent), func(t *testing.T) {
			proxy.silent.Store(silent)
			for name, err := range failedCalls(t, node) {
				assert.ErrorContains(t, err, node+" through the proxy "+proxy.addr+" (HTTPS_PROXY)", name)
				assert.NotRegexp(t, "ada|hunter2", err, name)
			}
		})
	}
	t.Run("not used", func(t *testing.T) {
		for _, endpoint := range []string{proxy.addr, exempt} {
			_, err := openFor(t, WithEndpoints(endpoint)).Status(t.Context(), endpoint)
			require.ErrorIs(t, err, ErrUnavailable)
			require.NotContains(t, err.Error(), "HTTPS_PROXY")
		}
		refuse := func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
		_, err := openFor(t, WithEndpoints(node), WithDialOptions(grpc.WithContextDialer(refuse))).Status(t.Context(), node)
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotContains(t, err.Error(), "HTTPS_PROXY")
	})
}

// failedCalls returns the error of one call for each way in which a client connects.
func failedCalls(t *testing.T, node string) map[string]error {
	c := openFor(t, WithEndpoints(node))
	briefly := func() context.Context { return within(t, 30*time.Millisecond) }
	return map[string]error{
		"session":  put(briefly(), c, "k"),
		"watch":    errOf(c.GetPrefix(briefly(), "k")),
		"query":    errOf(c.Settings(briefly())),
		"status":   errOf(c.Status(briefly(), node)),
		"snapshot": errOf(c.Snapshot(briefly())),
		"change":   c.RemoveMember(briefly(), "n2"),
	}
}

func openFor(t *testing.T, options ...Option) *Client {
	c, err := Open(t.Context(), options...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(t.Context()) })
	return c
}

// denyingProxy opens no tunnel. Its error page repeats the request's credentials, as some do.
type denyingProxy struct {
	addr   string
	silent atomic.Bool
}

func startDenyingProxy(t *testing.T) *denyingProxy {
	proxy := &denyingProxy{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if proxy.silent.Load() && r.Method == http.MethodConnect {
			<-t.Context().Done()
		}
		http.Error(w, r.Header.Get("Proxy-Authorization"), http.StatusForbidden)
	}))
	t.Cleanup(server.Close)
	proxy.addr = server.Listener.Addr().String()
	return proxy
}

// isOwnProcess reports whether this process runs only the test. Otherwise it runs the test in one
// that does.
func isOwnProcess(t *testing.T) bool {
	const marker = "KVONCE_TEST_OWN_PROCESS"
	if os.Getenv(marker) != "" {
		return true
	}
	command := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout=1m", "-test.run=^"+t.Name()+"$")
	command.Env = []string{marker + "=1"}
	output, err := command.CombinedOutput()
	require.NoError(t, err, "%s", output)
	return false
}
