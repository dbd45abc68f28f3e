package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestAuthenticationErrorsExplainTheirCause(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		temporary := user("temporary")
		temporary[2].GetAddToken().TtlMs = 1000
		mustCall(t, l, "chief", changes(temporary...))
		time.Sleep(time.Minute)
		revoke := &kvoncev1.AccessChange_RemoveToken{RemoveToken: []byte(access.HashOf("reader"))}
		mustCall(t, l, "chief", changes(&kvoncev1.AccessChange{Kind: revoke}))
		follower := c.Others(l)[0]
		c.Applied(follower, l) // until it catches up, the follower accepts the revoked token

		for creds, cause := range map[access.Credentials]string{
			{}:                                     "no token or client certificate",
			{Name: "stranger"}:                     `common name "stranger" is not a user`,
			bearer(""):                             "token is malformed",
			bearer("Bearer chief"):                 "token is malformed",
			access.CredentialsOf("Basic abcd", ""): "token is malformed",
			bearer("typo"):                         "token is not recognized",
			bearer("reader"):                       "token is not recognized",
			bearer("temporary"):                    "token has expired",
		} {
			for _, r := range []*kvoncev1.Request{Get("k"), txn()} {
				out := l.Do(transport.Caller{Credentials: creds}, r)
				require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, out.GetCode())
				require.Contains(t, out.GetMessage(), cause)
				require.NotRegexp(t, "chief|reader|temporary", out.GetMessage(), "no user or token is disclosed")
			}
			_, err := follower.Service.GetSettings(transport.WithCredentials(t.Context(), creds), nil)
			require.Equal(t, codes.Unauthenticated, status.Code(err))
			require.ErrorContains(t, err, cause)
		}
	})
}

func TestPermissionErrorsIncludeUserPermissionAndResource(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		read := func(r *kvoncev1.InboxRead) *kvoncev1.Request {
			return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: r}}}}
		}
		stats := read(&kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Stats{}})
		mail := read(&kvoncev1.InboxRead{Consumer: []byte("mail"), Kind: &kvoncev1.InboxRead_Messages{}})
		for r, want := range map[*kvoncev1.Request]string{
			Get("b"):               `read permission for key "b"`,
			rangeOf("", ""):        `read permission for all keys`,
			rangeOf("b", ""):       `read permission for all keys from "b"`,
			rangeOf("b", "c"):      `read permission for the key range ["b", "c")`,
			stats:                  `read permission for the messages of all consumers`,
			mail:                   `read permission for the messages of consumer "mail"`,
			changes(enable(false)): `administer permission`,
		} {
			out := l.Do(transport.Caller{Credentials: bearer("reader")}, r)
			require.Equal(t, kvoncev1.Code_NOT_ALLOWED, out.GetCode())
			require.Equal(t, "user reader needs the "+want, out.GetMessage())
		}
	})
}
