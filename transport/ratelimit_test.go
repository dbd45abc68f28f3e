package transport

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/peer"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRateLimitKeyIsIPAddressOrIPv6Network(t *testing.T) {
	for address, want := range map[string]string{
		"10.0.0.1:4711": "10.0.0.1", "[::ffff:10.0.0.1]:1": "10.0.0.1", "[2001:db8::1]:1": "2001:db8::/64", "[fe80::1%eth0]:1": "fe80::/64"} {
		a, err := net.ResolveTCPAddr("tcp", address)
		require.NoError(t, err)
		require.Equal(t, want, registrar(peer.NewContext(t.Context(), &peer.Peer{Addr: a})))
	}
	require.Empty(t, registrar(context.Background()))
}

func TestRegistrationsOverRateLimitAreRejected(t *testing.T) {
	b := newFakeBackend()
	b.do = func(w backendCall) { w.ok(1) }
	s := serveTest(t, b, nil)
	register := func() *kvoncev1.Response {
		out, err := kvoncev1.NewKVClient(s.conn).Call(t.Context(), &kvoncev1.CallRequest{Request: &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: &kvoncev1.Register{}}}})
		require.NoError(t, err)
		return out.GetResponse()
	}
	require.Equal(t, kvoncev1.Code_OK, register().GetCode())
	later := time.Now().Add(time.Hour) // Also consume the tokens of the next hour, so that the bucket stays empty.
	for s.server.pools.RegistrationRate.Allow("bufconn", later) {
	}
	out := register()
	require.Equal(t, kvoncev1.Code_BUSY, out.GetCode())
	require.Equal(t, kvoncev1.Outcome_REFUSED, out.GetOutcome())
	require.EqualValues(t, registrationRetryAfter.Milliseconds(), out.GetRetryAfterMs())
}

// certUserBackend uses the name in a client certificate as the user name.
type certUserBackend struct{ Backend }

func (certUserBackend) UserOf(c Caller) string { return c.Credentials.Name }

func TestUsersHaveSeparateRateLimits(t *testing.T) {
	s := &Server{pools: budget.NewNode(0, nil), backend: certUserBackend{}}
	refused := func(user, address string) bool {
		return LimitRegistration(s.backend, s.pools, Caller{Registrar: address, Credentials: access.Credentials{Name: user}}, &kvoncev1.Register{}) != nil
	}
	later := time.Now().Add(time.Hour)
	for s.pools.RegistrationRate.Allow("proxy", later) || s.pools.RegistrationRate.Allow("user bob", later) {
	}
	require.False(t, refused("anna", "proxy"))
	require.True(t, refused("", "proxy"))
	require.True(t, refused("bob", "elsewhere"))
}

func TestKvclientHasItsOwnRateLimit(t *testing.T) {
	s, caller := &Server{pools: budget.NewNode(0, nil)}, Caller{Registrar: "host"}
	oneShot := &kvoncev1.Register{Name: "kvclient", TtlMs: 30_000}
	later := time.Now().Add(time.Hour)
	for s.pools.RegistrationRate.Allow("host", later) {
	}
	require.NotNil(t, LimitRegistration(s.backend, s.pools, caller, &kvoncev1.Register{Name: "app"}))
	require.Nil(t, LimitRegistration(s.backend, s.pools, caller, oneShot))
	for s.pools.RegistrationRate.Allow("kvclient commands of host", later) {
	}
	require.NotNil(t, LimitRegistration(s.backend, s.pools, caller, oneShot))
}
