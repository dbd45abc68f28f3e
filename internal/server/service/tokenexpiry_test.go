package service_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// requestTime is more than one request takes in the in-memory cluster.
const requestTime = 50 * time.Millisecond

// addTemporaryAdministrator creates the user and token "temporary", and returns when the token expires.
func addTemporaryAdministrator(t *testing.T, leader *Node, ttl time.Duration) time.Time {
	list := user("temporary", grant(kvoncev1.Grant_ADMINISTER, 0, ""))
	list[2].GetAddToken().TtlMs = uint64(ttl.Milliseconds())
	expiry := time.Now().Add(ttl)
	mustCall(t, leader, "chief", changes(list...))
	return expiry
}

func serializableGet(key string) *kvoncev1.Request {
	get := Get(key)
	get.GetRead().Consistency = kvoncev1.Consistency_SERIALIZABLE
	return get
}

func TestTokenExpiresOnTimeInAQuietCluster(t *testing.T) {
	// An idle leader writes an entry only once per second, so these expire between two entries.
	for _, ttl := range []time.Duration{5300 * time.Millisecond, 5800 * time.Millisecond} {
		Run(t, 3, nil, func(t *testing.T, c *Cluster) {
			leader := enableAuth(t, c)
			caller := transport.Caller{Credentials: bearer("temporary")}
			expiry := addTemporaryAdministrator(t, leader, ttl)

			time.Sleep(time.Until(expiry) - requestTime)
			require.Equal(t, kvoncev1.Code_OK, leader.Do(caller, Get("k")).GetCode(), "the token expired early")

			time.Sleep(time.Until(expiry.Add(requestTime)))
			register, _ := RegisterRequest("late", 0)
			for _, request := range []*kvoncev1.Request{Put("k", "v"), Get("k"), register, serializableGet("k")} {
				out := leader.Do(caller, request)
				require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, out.GetCode(), "%v", request)
				require.Contains(t, out.GetMessage(), "the token has expired")
			}
		})
	}
}

func TestTokenExpiresOnANodeWithoutAQuorum(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		leader := enableAuth(t, c)
		expiry := addTemporaryAdministrator(t, leader, 20*time.Second)
		alone := c.Others(leader)[0]
		c.Applied(alone, leader)
		c.Isolate(alone)
		save := func(token string) error {
			request := &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}
			return alone.Service.SaveSnapshot(contextAs(t, token), request, io.Discard)
		}

		time.Sleep(time.Until(expiry) - time.Second)
		require.NoError(t, save("temporary"))

		time.Sleep(13 * time.Second)
		require.Equal(t, codes.Unauthenticated, status.Code(save("temporary")))
		out := alone.Do(transport.Caller{Credentials: bearer("temporary")}, serializableGet("k"))
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, out.GetCode())
		require.NoError(t, save("chief"), "a token without a TTL must outlast the outage")
	})
}

// Cluster time pauses during an outage, and that gap must not count against a later token.
func TestOutageDoesNotShortenALaterToken(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		enableAuth(t, c)
		for _, m := range c.Nodes {
			c.Isolate(m)
		}
		time.Sleep(time.Minute)
		for _, m := range c.Nodes {
			c.Heal(m)
		}
		leader := c.Leader()
		expiry := addTemporaryAdministrator(t, leader, 5*time.Second)
		time.Sleep(time.Until(expiry) - requestTime)
		mustCall(t, leader, "temporary", Put("k", "v"))
	})
}
