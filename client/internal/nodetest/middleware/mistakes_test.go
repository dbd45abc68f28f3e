package middleware

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// counting is a handler that responds with a status, and counts its runs.
type counting struct{ status, runs int }

func (c *counting) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	c.runs++
	w.WriteHeader(c.status)
}

// thrice sends the same request three times, and returns the last status.
func (s *supervised) thrice(wrapped http.Handler) (status int) {
	for range 3 {
		status = s.send(s.t.Context(), httptest.NewRecorder(), wrapped).Code
	}
	return status
}

// A handler may pass on such a status from a downstream call that follows a side effect.
func TestStatusesThatAskForARetry(t *testing.T) {
	for name, c := range map[string]struct {
		status, runs int
		rerunnable   bool
		refusals     []int
	}{
		"408":            {status: 408, runs: 1},
		"425":            {status: 425, runs: 1},
		"429":            {status: 429, runs: 1},
		"declared 408":   {status: 408, refusals: []int{408}, runs: 3},
		"declared 429":   {status: 429, refusals: []int{429}, runs: 3},
		"rerunnable 429": {status: 429, rerunnable: true, runs: 3},
	} {
		t.Run(name, func(t *testing.T) {
			s, handler := newSupervised(t), &counting{status: c.status}
			s.Refusals, s.Rerunnable = c.refusals, c.rerunnable
			last := s.thrice(s.Wrap(handler))
			require.Equal(t, c.runs, handler.runs)
			require.Equal(t, c.runs == 1, last == http.StatusConflict)
			require.Equal(t, name == "429", strings.Contains(s.log.String(), "rate limiter"))
		})
	}
}

func TestMountedTwice(t *testing.T) {
	s, handler := newSupervised(t), &counting{status: http.StatusCreated}
	other := s.Middleware
	other.Service += " other"
	require.Equal(t, http.StatusCreated, s.thrice(s.Wrap(other.Wrap(s.Wrap(handler)))))
	require.Equal(t, http.StatusCreated, s.thrice(other.Wrap(handler)), "another service keeps its own record")
	require.Equal(t, 1, handler.runs)
	require.Equal(t, 1, strings.Count(s.log.String(), "mounted twice"))
}

func TestOuterInstanceCannotMakeAHandlerRerunnable(t *testing.T) {
	s, handler := newSupervised(t), &counting{status: http.StatusBadGateway}
	inner := s.Wrap(handler)
	s.Rerunnable = true
	require.Equal(t, http.StatusInternalServerError, s.thrice(s.Wrap(inner)))
	require.Zero(t, handler.runs)
	require.Equal(t, "rerun", s.retry().Body.String())
}

func TestOuterInstanceCannotAddARefusal(t *testing.T) {
	s, handler := newSupervised(t), &counting{status: http.StatusTooManyRequests}
	inner := s.Wrap(handler)
	s.Refusals = []int{http.StatusTooManyRequests}
	require.Equal(t, http.StatusInternalServerError, s.thrice(s.Wrap(inner)))
	require.Contains(t, s.log.String(), "more refusals")
	require.Zero(t, handler.runs)
}

func TestContextOfAFinishedRequestDoesNotBypassTheMiddleware(t *testing.T) {
	s, kept := newSupervised(t), make(chan context.Context, 1)
	s.post(t.Context(), httptest.NewRecorder(), func(_ http.ResponseWriter, r *http.Request) { kept <- r.Context() })
	require.Equal(t, http.StatusOK, s.post(context.WithoutCancel(<-kept), httptest.NewRecorder(), http.NotFound).Code)
}

// secured is a middleware with a cluster of its own, which requires a token.
type secured struct {
	*supervised
	admin     *client.Client
	tokenFile string
	tokenHash []byte
}

func newSecured(t *testing.T) *secured {
	s := &secured{supervised: newSupervised(t), tokenFile: filepath.Join(t.TempDir(), "token")}
	address, stop := start()
	t.Cleanup(stop)
	connect := func(token client.Option) *client.Client {
		c, err := client.Open(t.Context(), client.WithEndpoints(address), token)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, c.Close(context.Background())) })
		return c
	}
	token, hash := client.NewToken()
	s.admin = connect(client.WithToken(token))
	role := &kvoncev1.Role{Name: "all", Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_ADMINISTER}}}
	s.change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}})
	s.setUser("admin", "all")
	s.addToken("admin", hash)
	s.change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
	s.admitService()
	s.Client = connect(client.WithTokenFile(s.tokenFile))
	return s
}

func (s *secured) change(change *kvoncev1.AccessChange) {
	_, err := s.admin.ChangeAccess(s.t.Context(), change)
	require.NoError(s.t, err)
}

func (s *secured) setUser(name string, roles ...string) {
	user := &kvoncev1.User{Name: name, Roles: roles}
	s.change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: user}})
}

func (s *secured) addToken(user string, hash []byte) {
	token := &kvoncev1.Token{Hash: hash, User: user}
	s.change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: token}})
}

// admitService gives the service its permissions and a new token.
func (s *secured) admitService() {
	token, hash := client.NewToken()
	s.setUser("service", "all")
	s.addToken("service", hash)
	s.tokenHash = hash
	require.NoError(s.t, os.WriteFile(s.tokenFile, []byte(token), 0o600))
}

func TestResponseIsStoredAfterAccessIsRestored(t *testing.T) {
	for name, deny := range map[string]func(*secured){
		"permission": func(s *secured) { s.setUser("service") },
		"token": func(s *secured) {
			s.change(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: s.tokenHash}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSecured(t)
			first := s.post(t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) {
				deny(s)
				_, _ = io.WriteString(w, "charged")
			})
			require.Contains(t, first.Body.String(), "NOT_RECORDED")
			s.admitService()
			stored := func() bool { return s.retry().Body.String() == "charged" }
			require.Eventually(t, stored, time.Minute, 50*time.Millisecond)
		})
	}
}

func TestRequestDuringAnOutageIsLogged(t *testing.T) {
	slow.Test(t)
	s := newSupervised(t)
	c, err := client.Open(t.Context(), client.WithEndpoints(freeport.Address(freeport.Block(t)+1)))
	require.NoError(t, err)
	defer c.Close(disconnected())
	s.Client = c
	require.Equal(t, http.StatusServiceUnavailable, s.retry().Code)
	require.Regexp(t, "cannot admit the request: .*UNAVAILABLE", s.log.String())
	require.NotContains(t, s.log.String(), "sk_secret")
}
