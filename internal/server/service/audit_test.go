package service_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withAuditLog runs a test on three nodes that share one audit log file. The newEvents function
// returns the events recorded since its last call.
func withAuditLog(t *testing.T, writes bool, test func(t *testing.T, c *Cluster, newEvents func() []string)) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "audit.log")
	record := func(m *Node) {
		var err error
		m.Audit, err = audit.New(m.ID, audit.Options{File: file, Writes: writes}, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
	}
	Run(t, 3, record, func(t *testing.T, c *Cluster) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		for _, m := range c.Nodes {
			go m.Audit.Run(ctx)
		}
		test(t, c, func() (list []string) {
			synctest.Wait()
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			require.NoError(t, os.Truncate(file, 0))
			require.NotContains(t, string(text), "sesame")
			for line := range bytes.Lines(text) {
				var e audit.Event
				require.NoError(t, json.Unmarshal(line, &e))
				require.Equal(t, c.Leader().ID, e.Node, "%s", line)
				list = append(list, strings.TrimSpace(strings.Join([]string{e.User, e.Address, e.Action, strings.Join(e.About, " "), e.Outcome, e.Code, e.Status}, "|")))
			}
			return list
		})
	})
}

// contextAs returns a context for a call with the given bearer token, from a fixed address.
func contextAs(t *testing.T, token string) context.Context {
	c := bearer(token)
	c.Address = "10.0.0.7:999"
	return transport.WithCredentials(t.Context(), c)
}

func TestAuditLogRecordsEachActionOnce(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		require.Equal(t, "||role set|chief administer|APPLIED|OK|", newEvents()[0])
		follower := c.Others(l)[0].Service
		setting := unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{
			Settings: []*kvoncev1.SetSettings_Setting{{Name: "page_keys", Value: 7}}}}})
		resolve := inboxRequest("mail", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Resolve{Resolve: &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_WAS_APPLIED, Result: []byte("sesame")}}})
		for name, x := range map[string]struct {
			do   func()
			want []string
		}{
			"a setting": {func() { follower.Call(contextAs(t, "chief"), setting) }, []string{"chief|10.0.0.7:999|settings set|page_keys=7|APPLIED|OK|"}},
			"several access changes in one request": {func() {
				l.Service.Call(contextAs(t, "chief"), changes(append(user("sesam"), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: "reader"}})...))
			}, []string{"chief|10.0.0.7:999|role set|sesam|APPLIED|OK|", "chief|10.0.0.7:999|user set|sesam sesam|APPLIED|OK|",
				"chief|10.0.0.7:999|token create|sesam " + access.HashOf("sesam").ID() + "|APPLIED|OK|", "chief|10.0.0.7:999|user delete|reader|APPLIED|OK|"}},
			"a message":                  {func() { follower.Call(contextAs(t, "operator"), resolve) }, []string{"operator|10.0.0.7:999|inbox resolve|mail m WAS_APPLIED|NOT_APPLIED|MESSAGE_NOT_FOUND|"}},
			"a write":                    {func() { follower.Call(contextAs(t, "writer"), Put("a/1", "sesame")) }, nil},
			"a denied write":             {func() { follower.Call(contextAs(t, "writer"), Put("b", "sesame")) }, []string{"writer|10.0.0.7:999|write|b|REFUSED|NOT_ALLOWED|"}},
			"a denied read":              {func() { l.Service.Call(contextAs(t, "writer"), rangeOf("", "c")) }, []string{"writer|10.0.0.7:999|read|..c|REFUSED|NOT_ALLOWED|"}},
			"an unauthenticated request": {func() { follower.Call(contextAs(t, "sesame"), setting) }, []string{"|10.0.0.7:999|settings set|page_keys=7|REFUSED|UNAUTHENTICATED|"}},
			"a member": {func() {
				// This call is not audited, because the node that receives it is not the leader.
				_, _ = follower.RemoveMember(contextAs(t, "chief"), &kvoncev1.RemoveMemberRequest{NodeId: "n9"})
				_, _ = l.Service.RemoveMember(contextAs(t, "operator"), &kvoncev1.RemoveMemberRequest{NodeId: "n9"})
			}, []string{"operator|10.0.0.7:999|member remove|n9|REFUSED|NOT_ALLOWED|"}},
			"a backup": {func() {
				require.NoError(t, l.Service.SaveSnapshot(contextAs(t, "operator"), &kvoncev1.SaveSnapshotRequest{}, io.Discard))
			}, []string{"operator|10.0.0.7:999|snapshot save||APPLIED|OK|"}},
			"the local operator": {func() {
				_, err := l.Service.Admin(slog.New(slog.DiscardHandler)).AddAdministrator(t.Context(), &kvoncev1.AddAdministratorRequest{User: "root", TokenHash: []byte(access.HashOf("root"))})
				require.NoError(t, err)
			}, []string{"|local|role set|administrator administer|APPLIED|OK|", "|local|user set|root administrator|APPLIED|OK|",
				"|local|token create|root " + access.HashOf("root").ID() + "|APPLIED|OK|"}},
		} {
			x.do()
			require.Equal(t, x.want, newEvents(), name)
		}
	})
}

func TestAuditWritesOptionRecordsEveryWrite(t *testing.T) {
	t.Parallel()
	withAuditLog(t, true, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := c.Leader()
		follower := c.Others(l)[0]
		put := &kvoncev1.Op{Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: []byte("k"), Value: []byte("sesame")}}}
		for range 2 {
			follower.Service.Process(contextAs(t, ""), keyedWrite("once", "f"))
		}
		follower.Service.Call(contextAs(t, ""), Get("n"))
		l.Service.Call(contextAs(t, ""), Put("\xff", "sesame"))
		l.Service.Call(contextAs(t, ""), inboxRequest("mail", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Txn: txn(put).GetUnregistered().GetTxn()}}}))
		require.Equal(t, []string{"|10.0.0.7:999|write|n|APPLIED|OK|PROCESSED", "|10.0.0.7:999|write|n|APPLIED|OK|DUPLICATE",
			`|10.0.0.7:999|write|"\xff"|APPLIED|OK|`, "|10.0.0.7:999|message|mail m k|APPLIED|OK|PROCESSED"}, newEvents())
	})
}
