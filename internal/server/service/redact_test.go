package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// mustCall sends a request as a user and requires that it succeeds.
func mustCall(t *testing.T, m *Node, who string, r *kvoncev1.Request) *kvoncev1.Response {
	t.Helper()
	out := m.Service.Call(transport.WithCredentials(t.Context(), bearer(who)), r)
	require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	return out
}

// addOutsider adds a user who has access to the same consumers as the user "writer", but to none of
// the same keys.
func addOutsider(t *testing.T, l *Node) {
	t.Helper()
	mustCall(t, l, "chief", changes(user("outsider", grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, "b/"),
		grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES, "mail"))...))
}

// readingOps returns operations whose results reveal something about a key.
func readingOps(name string) map[string]*kvoncev1.Op {
	key := []byte(name)
	return map[string]*kvoncev1.Op{
		"get":       {Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: key}}},
		"range":     {Kind: &kvoncev1.Op_Range{Range: &kvoncev1.Range{Start: key, End: []byte(name + "z")}}},
		"put":       {Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: key, ReturnPrevious: true}}},
		"increment": {Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: key, Delta: 1}}},
		"append":    {Kind: &kvoncev1.Op_Append{Append: &kvoncev1.Append{Key: key}}},
		"delete":    {Kind: &kvoncev1.Op_Delete{Delete: &kvoncev1.Delete{Key: key}}},
	}
}

func processRequest(consumer string, ops ...*kvoncev1.Op) *kvoncev1.Request {
	return inboxRequest(consumer, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Process{
		Process: &kvoncev1.Process{Txn: &kvoncev1.Txn{ThenOps: ops}, Result: []byte("receipt")}}})
}

func requireWithheld(t *testing.T, out *kvoncev1.Response) {
	t.Helper()
	require.Equal(t, kvoncev1.InboxResult_DUPLICATE, out.GetCommand().GetInbox().GetStatus(), "%v", out)
	require.Equal(t, "receipt", string(out.GetCommand().GetInbox().GetResult()))
	require.Empty(t, out.GetCommand().GetOps())
}

func TestStoredResultOfDuplicateMessageRequiresReadPermission(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		addOutsider(t, l)
		for name, op := range readingOps("a/secret") {
			consumer := "mail-" + name
			mustCall(t, l, "writer", Put("a/secret", "41"))
			first := mustCall(t, l, "writer", processRequest(consumer, op)).GetCommand().GetOps()
			for _, m := range c.Nodes {
				requireWithheld(t, mustCall(t, m, "outsider", processRequest(consumer, readingOps("b/own")[name])))
				again := mustCall(t, m, "writer", processRequest(consumer)).GetCommand().GetOps()
				require.Len(t, again, 1, name)
				require.Equal(t, first[0].String(), again[0].String())
			}
		}
	})
}

// Every inbox call on a completed message returns the message's stored response. The client
// registry also returns that response when such a call is retried or cancelled.
func TestStoredResultIsRedactedInEveryKindOfResponse(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		caller := Register(t, c.Leader(), "outsider", 0).Caller
		caller.Credentials = bearer("outsider")
		l := enableAuth(t, c)
		addOutsider(t, l)
		begin := &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: &kvoncev1.Begin{Owner: []byte("0123456789abcdef")}}}
		fence := mustCall(t, l, "writer", inboxRequest("mail", begin)).GetCommand().GetInbox().GetFence()
		mustCall(t, l, "writer", inboxRequest("mail", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Complete{Complete: &kvoncev1.Complete{
			Fence: fence, Result: []byte("receipt"), Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{readingOps("a/n")["increment"]}}}}}))
		for i, call := range []*kvoncev1.InboxCall{
			begin,
			{Kind: &kvoncev1.InboxCall_Extend{Extend: &kvoncev1.Extend{Fence: fence}}},
			{Kind: &kvoncev1.InboxCall_Complete{Complete: &kvoncev1.Complete{Fence: fence}}},
			{Kind: &kvoncev1.InboxCall_Abandon{Abandon: &kvoncev1.Abandon{Fence: fence}}},
		} {
			write := Increment(uint64(i+1), "")
			w := write.GetWrite()
			w.Command = inboxRequest("mail", call).GetUnregistered()
			cancel := &kvoncev1.Request{Kind: &kvoncev1.Request_Cancel{
				Cancel: &kvoncev1.Cancel{Sequence: w.Sequence, Salt: w.Salt, Progress: w.Progress, Command: w.Command}}}
			for _, r := range []*kvoncev1.Request{write, write, cancel} {
				requireWithheld(t, l.Do(caller, r))
			}
		}
	})
}

// Responses that were stored before authentication was enabled, or below feature level 3, do not
// list their source keys.
func TestStoredResultWithoutSourceKeysIsRedacted(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		ops := readingOps("a/secret")
		for name, op := range ops {
			mustCall(t, c.Leader(), "", Put("a/secret", "41"))
			mustCall(t, c.Leader(), "", processRequest("mail-"+name, op))
		}
		c.Leader().Service.Process(t.Context(), keyedWrite("k", "x"))
		l := enableAuth(t, c)
		addOutsider(t, l)
		for name := range ops {
			requireWithheld(t, mustCall(t, l, "outsider", processRequest("mail-"+name)))
			require.Len(t, mustCall(t, l, "chief", processRequest("mail-"+name)).GetCommand().GetOps(), 1)
		}
		require.Len(t, mustCall(t, l, "writer", processRequest("mail-get")).GetCommand().GetOps(), 1)

		mustCall(t, l, "chief", changes(user("counter", grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, "n"))...))
		retry := func(who, content string) *kvoncev1.Response {
			return l.Service.Process(transport.WithCredentials(t.Context(), bearer(who)), keyedWrite("k", content))
		}
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, retry("outsider", "x").GetCode())
		require.Empty(t, retry("counter", "another request").GetCommand().GetOps())
		require.Len(t, retry("counter", "x").GetCommand().GetOps(), 1)
	})
}

func putNext(prefix string) *kvoncev1.Op {
	return &kvoncev1.Op{Kind: &kvoncev1.Op_PutNext{PutNext: &kvoncev1.PutNext{Prefix: []byte(prefix)}}}
}

func TestCreatedKeyRequiresPermissionForItsWholePrefix(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		createdKey := func(who, consumer string) string {
			return string(mustCall(t, c.Leader(), who, processRequest(consumer, putNext("a/log/"))).GetCommand().GetOps()[0].GetKey())
		}
		withoutSources := createdKey("", "mail-early")
		l := enableAuth(t, c)
		withSources := createdKey("writer", "mail-late")

		grants := []*kvoncev1.Grant{grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES, "mail")}
		for _, key := range []string{"a/log/", withoutSources, withSources} {
			grants = append(grants, &kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte(key)})
		}
		mustCall(t, l, "chief", changes(user("narrow", grants...)...))
		denied := l.Service.Call(transport.WithCredentials(t.Context(), bearer("narrow")), processRequest("mail-new", putNext("a/log/")))
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, denied.GetCode())

		for consumer, key := range map[string]string{"mail-early": withoutSources, "mail-late": withSources} {
			requireWithheld(t, mustCall(t, l, "narrow", processRequest(consumer)))
			require.Equal(t, key, createdKey("writer", consumer))
		}
	})
}
