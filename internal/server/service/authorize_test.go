package service_test

import (
	"context"
	"io"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func bearer(token string) access.Credentials { return access.CredentialsOf("Bearer "+token, "") }

func grant(permission kvoncev1.Grant_Right, space kvoncev1.Grant_Space, name string) *kvoncev1.Grant {
	return &kvoncev1.Grant{Right: permission, Space: space, Name: []byte(name), Beginning: name != ""}
}

func changes(list ...*kvoncev1.AccessChange) *kvoncev1.Request {
	return unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: &kvoncev1.ChangeAccess{Changes: list}}})
}

// user returns the changes that create a user, a role and a token, all with the same name.
func user(name string, grants ...*kvoncev1.Grant) []*kvoncev1.AccessChange {
	hash := access.HashOf(name)
	return []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: grants}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: name, Hash: []byte(hash)}}},
	}
}

func enable(on bool) *kvoncev1.AccessChange {
	return &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: on}}
}

// enableAuth creates the users chief (an administrator), operator, reader and writer, enables
// authentication, and returns the leader.
func enableAuth(t *testing.T, c *Cluster) *Node {
	t.Helper()
	var list []*kvoncev1.AccessChange
	list = append(list, user("chief", grant(kvoncev1.Grant_ADMINISTER, 0, ""))...)
	list = append(list, user("operator", grant(kvoncev1.Grant_OPERATE, 0, ""))...)
	list = append(list, user("reader", grant(kvoncev1.Grant_READ, kvoncev1.Grant_KEYS, "a/"))...)
	list = append(list, user("writer", grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, "a/"), grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_MESSAGES, "mail"))...)
	l := c.Leader()
	out := l.Do(transport.Caller{}, changes(append(list, enable(true))...))
	require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	return l
}

func txn(ops ...*kvoncev1.Op) *kvoncev1.Request {
	return unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ElseOps: ops}}})
}

func inboxRequest(consumer string, call *kvoncev1.InboxCall) *kvoncev1.Request {
	call.Consumer, call.MessageKey = []byte(consumer), []byte("m")
	return unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: call}})
}

func rangeOf(start, end string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Range{Range: &kvoncev1.Range{Start: []byte(start), End: []byte(end)}}}}}
}

func TestRequestsAreAuthorizedByRole(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		process := &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Txn: &kvoncev1.Txn{}}}
		resolve := &kvoncev1.InboxCall_Resolve{Resolve: &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_GIVEN_UP}}
		get := &kvoncev1.Op{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte("b")}}}
		setting := unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{
			Settings: []*kvoncev1.SetSettings_Setting{{Name: "page_keys", Value: 7}}}}})
		list := func(only bool) *kvoncev1.Request {
			return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: &kvoncev1.InboxRead{
				Consumer: []byte("mail"), Kind: &kvoncev1.InboxRead_Consumers{Consumers: &kvoncev1.ListConsumers{Only: only}}}}}}}
		}
		for name, x := range map[string]struct {
			request      *kvoncev1.Request
			allowedUsers []string // the users who may send the request, in addition to the administrator "chief"
		}{
			"read":                                {Get("a/1"), []string{"reader", "writer"}},
			"read another key":                    {Get("b"), nil},
			"read part of the prefix":             {Get("a"), nil},
			"read a range":                        {rangeOf("a/", "a0"), []string{"reader", "writer"}},
			"read beyond the range":               {rangeOf("a/", "a1"), nil},
			"read everything":                     {rangeOf("", ""), nil},
			"write":                               {Put("a/1", "v"), []string{"writer"}},
			"write another key":                   {Put("b", "v"), nil},
			"a branch that doesn't run":           {txn(get), nil},
			"work on a message":                   {inboxRequest("mail", &kvoncev1.InboxCall{Kind: process}), []string{"writer"}},
			"work on another consumer's messages": {inboxRequest("post", &kvoncev1.InboxCall{Kind: process}), nil},
			"resolve a message":                   {inboxRequest("mail", &kvoncev1.InboxCall{Kind: resolve}), []string{"operator"}},
			"discard a dead letter":               {inboxRequest("mail", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Discard{Discard: &kvoncev1.Discard{}}}), []string{"writer", "operator"}},
			"look at a consumer":                  {list(true), []string{"writer", "operator"}},
			"look at all consumers":               {list(false), []string{"operator"}},
			"settings":                            {setting, nil},
			"change the access rules":             {changes(enable(true)), nil},
			"read the access rules":               {&kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Access{Access: &kvoncev1.AccessRead{}}}}}, nil},
		} {
			for _, who := range []string{"chief", "operator", "reader", "writer", "nobody"} {
				for _, m := range c.Nodes { // followers forward writes to the leader
					out := m.Service.Call(transport.WithCredentials(t.Context(), bearer(who)), x.request)
					denied := out.GetCode() == kvoncev1.Code_NOT_ALLOWED || out.GetCode() == kvoncev1.Code_UNAUTHENTICATED
					allowed := who == "chief" || slices.Contains(x.allowedUsers, who)
					require.Equal(t, !allowed, denied, "%s, %s at %s: %v", name, who, m.ID, out)
					if who == "nobody" {
						require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, out.GetCode())
					}
					if denied {
						require.Equal(t, kvoncev1.Outcome_REFUSED, out.GetOutcome())
					}
				}
			}
		}
		out := l.Service.Call(transport.WithCredentials(t.Context(), bearer("reader")), Put("a/1", "v"))
		require.Equal(t, `user reader needs the write permission for key "a/1"`, out.GetMessage())
	})
}

// Every method of the Cluster service requires a permission, except Status, which returns a
// restricted response without one.
func TestClusterMethodsRequirePermissions(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		for _, m := range kvoncev1.Cluster_ServiceDesc.Methods {
			call := func(who string) (any, error) {
				f := reflect.ValueOf(l.Service).MethodByName(m.MethodName)
				require.True(t, f.IsValid(), m.MethodName)
				// Without a timeout, PromoteMember would keep waiting for a node that does not
				// exist.
				ctx, cancel := context.WithTimeout(transport.WithCredentials(t.Context(), bearer(who)), time.Second)
				defer cancel()
				out := f.Call([]reflect.Value{reflect.ValueOf(ctx), reflect.New(f.Type().In(1).Elem())})
				err, _ := out[1].Interface().(error)
				return out[0].Interface(), err
			}
			if m.MethodName == "Status" {
				s, err := call("reader")
				require.NoError(t, err)
				require.True(t, s.(*kvoncev1.StatusResponse).GetRestricted())
				require.Empty(t, s.(*kvoncev1.StatusResponse).GetVersion())
				s, err = call("operator")
				require.NoError(t, err)
				require.False(t, s.(*kvoncev1.StatusResponse).GetRestricted())
				continue
			}
			_, err := call("nobody")
			require.Equal(t, codes.Unauthenticated, status.Code(err), m.MethodName)
			_, err = call("writer")
			require.Equal(t, codes.PermissionDenied, status.Code(err), m.MethodName)
			_, err = call("chief")
			require.NotContains(t, []codes.Code{codes.Unauthenticated, codes.PermissionDenied}, status.Code(err), m.MethodName)
		}
	})
}

func TestChangeThatLocksOutAdministratorsIsRejected(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		try := func(who string, list ...*kvoncev1.AccessChange) kvoncev1.Code {
			return l.Do(transport.Caller{Credentials: bearer(who)}, changes(list...)).GetCode()
		}
		require.Equal(t, kvoncev1.Code_NO_ADMINISTRATOR, try("anna", enable(true)))
		require.Equal(t, kvoncev1.Code_OK, try("", user("anna", grant(kvoncev1.Grant_ADMINISTER, 0, ""))...))
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, try("bill", enable(true)))
		require.Equal(t, kvoncev1.Code_OK, try("anna", enable(true)))

		own := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: []byte(access.HashOf("anna"))}}
		require.Equal(t, kvoncev1.Code_OK, try("anna", user("bill", grant(kvoncev1.Grant_OPERATE, 0, ""))...))
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, try("anna", own), "the last token of an administrator")
		require.Equal(t, kvoncev1.Code_OK, try("anna", user("bill", grant(kvoncev1.Grant_ADMINISTER, 0, ""))...))
		require.Equal(t, kvoncev1.Code_OK, try("anna", own))
	})
}

func TestConcurrentTokenRemovalsCannotLockOutAdministrators(t *testing.T) {
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{Credentials: bearer("chief")}, changes(user("anna", grant(kvoncev1.Grant_ADMINISTER, 0, ""))...)).GetCode())
		remove := func(who, token string) kvoncev1.Code {
			gone := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveToken{RemoveToken: []byte(access.HashOf(token))}}
			return l.Do(transport.Caller{Credentials: bearer(who)}, changes(gone)).GetCode()
		}
		first := make(chan kvoncev1.Code, 1)
		go func() { first <- remove("chief", "chief") }()
		synctest.Wait()
		require.Equal(t, kvoncev1.Code_BUSY, remove("anna", "anna"))
		require.Equal(t, kvoncev1.Code_OK, <-first)
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, remove("anna", "anna"))
		require.Equal(t, kvoncev1.Code_OK, remove("anna", "reader"))
	})
}

// G1: enabling or disabling authentication changes the namespace of new idempotency keys, but never
// causes a write to run twice.
func TestG1IdempotencyKeysAreScopedToUsers(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		send := func(m *Node, who, key string) kvoncev1.InboxResult_Status {
			ctx := t.Context()
			if who != "" {
				ctx = transport.WithCredentials(ctx, bearer(who))
			}
			out := m.Service.Process(ctx, keyedWrite(key, "f"))
			if out.GetCode() == kvoncev1.Code_UNAUTHENTICATED {
				return -1
			}
			require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
			return out.GetCommand().GetInbox().GetStatus()
		}
		const processed, duplicate, refused = kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE, -1
		l := c.Leader()
		follower := c.Others(l)[0]
		require.Equal(t, processed, send(follower, "", "before"))
		both := append(user("anna", grant(kvoncev1.Grant_ADMINISTER, 0, "")), user("bill", grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, "n"))...)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, changes(append(both, enable(true))...)).GetCode())
		require.EqualValues(t, refused, send(follower, "", "before"))
		require.Equal(t, duplicate, send(follower, "bill", "before"), "the key was recorded before authentication was enabled")
		require.Equal(t, processed, send(l, "anna", "since"))
		require.Equal(t, processed, send(follower, "bill", "since"), "bill hasn't sent it")
		require.Equal(t, duplicate, send(l, "bill", "since"))
		require.Equal(t, "3", valueFor(t, l, "anna"))

		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{Credentials: bearer("anna")}, changes(enable(false))).GetCode())
		require.Equal(t, duplicate, send(follower, "bill", "since"), "the key stays in bill's namespace")
		require.Equal(t, processed, send(follower, "bill", "after"))
		require.Equal(t, duplicate, send(l, "", "after"))
	})
}

func valueFor(t *testing.T, m *Node, who string) string {
	out := m.Do(transport.Caller{Credentials: bearer(who)}, Get("n"))
	require.Len(t, out.GetRead().GetKvs(), 1, out.GetMessage())
	return string(out.GetRead().GetKvs()[0].GetValue())
}

// A client is bound to the user who registered it. If a client was registered before authentication
// was enabled, any user who has the client's secret can use it.
func TestRegisteredClientsAreBoundToTheirUser(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		before := Register(t, c.Leader(), "before", 0).Caller
		l := enableAuth(t, c)
		as := func(caller transport.Caller, who string) transport.Caller {
			caller.Credentials = bearer(who)
			return caller
		}
		request, secret := RegisterRequest("since", 0)
		registered := l.Do(as(transport.Caller{}, "writer"), request)
		require.Equal(t, kvoncev1.Code_OK, registered.GetCode(), registered.GetMessage())
		since := transport.Caller{ClientID: registered.GetRegistered().GetClientId(), Verifier: secret}

		out := l.Do(as(before, "writer"), Increment(1, "a/n"))
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		out = l.Do(as(since, "writer"), Increment(1, "a/n"))
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		out = l.Do(as(since, "writer"), Increment(1, "a/n"))
		require.True(t, out.GetReplayed())
		require.Equal(t, kvoncev1.Code_WRONG_SECRET, l.Do(as(since, "chief"), Increment(1, "a/n")).GetCode())
		require.Equal(t, kvoncev1.Code_WRONG_SECRET, l.Do(as(since, "chief"), Keepalive(2)).GetCode())
		require.Equal(t, kvoncev1.Code_UNAUTHENTICATED, l.Do(since, Increment(1, "a/n")).GetCode())
		again := l.Do(as(transport.Caller{}, "chief"), request)
		require.NotEqual(t, since.ClientID, again.GetRegistered().GetClientId(), "a replayed registration is another client")
	})
}

// An HTTP write reads its key back as a single-key range, so a permission that is granted for the
// key must also cover that range.
func TestGrantForKeyCoversSingleKeyRange(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		one := user("one", &kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte("one")})
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{Credentials: bearer("chief")}, changes(one...)).GetCode())
		page := func(start, end string) *kvoncev1.Op {
			return &kvoncev1.Op{Kind: &kvoncev1.Op_Range{Range: &kvoncev1.Range{Start: []byte(start), End: []byte(end)}}}
		}
		for _, x := range []struct {
			request *kvoncev1.Request
			code    kvoncev1.Code
		}{
			{txn(page("one", "one\x00")), kvoncev1.Code_OK},
			{rangeOf("one", "one\x00"), kvoncev1.Code_OK},
			{txn(page("one", "one\x01")), kvoncev1.Code_NOT_ALLOWED},
			{txn(page("two", "two\x00")), kvoncev1.Code_NOT_ALLOWED},
			{rangeOf("one", ""), kvoncev1.Code_NOT_ALLOWED},
		} {
			require.Equal(t, x.code, l.Do(transport.Caller{Credentials: bearer("one")}, x.request).GetCode(), "%v", x.request)
		}
	})
}

// scriptedLeader is a remote leader that returns the given responses to keyed writes, in order.
type scriptedLeader struct {
	service.Remotes
	responses []*kvoncev1.Response
}

func (p *scriptedLeader) Process(context.Context, string, *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	out := p.responses[0]
	p.responses = p.responses[1:]
	return out, nil
}

// G4: if a retry is refused while an earlier attempt may still take effect, the outcome is reported
// as unknown. That includes a rejection by the log, which the earlier attempt can reach afterwards.
func TestG4DenialAfterUnknownOutcomeStaysUnknown(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		follower := c.Others(c.Leader())[0]
		require.Eventually(t, func() bool { return follower.OtherLeader() != "" }, time.Minute, time.Millisecond)
		lost := &kvoncev1.Response{Code: kvoncev1.Code_LEADERSHIP_LOST, Outcome: kvoncev1.Outcome_UNKNOWN}
		for code, index := range map[kvoncev1.Code]uint64{kvoncev1.Code_NOT_ALLOWED: 0, kvoncev1.Code_UNAUTHENTICATED: 0, kvoncev1.Code_INBOX_FULL: 7} {
			refused := &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome_REFUSED, Index: index}
			s := service.Beside(follower.Replica, &scriptedLeader{responses: []*kvoncev1.Response{lost, refused}})
			out := s.Process(t.Context(), keyedWrite("k", "x"))
			require.Equal(t, []any{code, kvoncev1.Outcome_UNKNOWN}, []any{out.GetCode(), out.GetOutcome()})
		}
	})
}

// A lagging node has stale access rules, but its backup includes the latest writes. It must
// therefore check the permission again after it has caught up.
func TestBackupRechecksPermissionAfterCatchingUp(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		follower := c.Others(l)[0]
		c.Applied(follower, l)
		c.Isolate(follower)
		gone := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveRole{RemoveRole: "operator"}}
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{Credentials: bearer("chief")}, changes(gone)).GetCode())
		saved := make(chan error)
		go func() {
			saved <- follower.Service.SaveSnapshot(transport.WithCredentials(t.Context(), bearer("operator")), &kvoncev1.SaveSnapshotRequest{}, io.Discard)
		}()
		synctest.Wait()
		c.Heal(follower)
		require.Equal(t, codes.PermissionDenied, status.Code(<-saved))
	})
}

// Users can exist before authentication is enabled. The lockout check must not copy the rules for
// an ordinary write, which does not change them.
func TestLockoutCheckDoesNotAllocateForOrdinaryWrites(t *testing.T) {
	s := fsm.New()
	for i, e := range []*fsm.Entry{
		{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}}}},
		{NewLevel: fsm.FeatureLevel},
		{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: (&fsm.Command{Kind: fsm.SetAccess, Access: []access.Change{
			{Verb: access.SetRole, Role: access.Role{Name: "r"}}, {Verb: access.SetUser, User: access.User{Name: "u"}}}}).Encode()}}},
	} {
		_, err := s.Apply(uint64(i+1), 1, e.Encode(nil))
		require.NoError(t, err)
	}
	require.Len(t, s.Access().Users, 1)
	require.Zero(t, testing.AllocsPerRun(1000, func() { service.CheckLockout(s, access.Credentials{}, nil) }))
}

func TestUserLookupReturnsOnlyAuthenticatedUsers(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		chief := transport.Caller{Credentials: bearer("chief")}
		require.Equal(t, "chief", l.Service.UserOf(chief))
		require.Empty(t, l.Service.UserOf(transport.Caller{Credentials: bearer("made up")}))
		require.Equal(t, kvoncev1.Code_OK, l.Do(chief, changes(enable(false))).GetCode())
		require.Empty(t, l.Service.UserOf(chief), "without authentication, any caller could create users")
	})
}

// The revocation overtakes the backlog of the user whom it revokes.
func TestNoQueuedWriteRunsAfterARevocationWasAcknowledged(t *testing.T) {
	Run(t, 1, func(m *Node) { Slowly(m); m.Tuning.BatchRequests = 2 }, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		writer, chief := transport.Caller{Credentials: bearer("writer"), Session: 1}, transport.Caller{Credentials: bearer("chief"), Session: 2}
		const backlog = 100
		responses := make(chan *kvoncev1.Response, backlog)
		for range backlog {
			l.Service.Do(writer, Put("a/k", "writer"), func(r *kvoncev1.Response) { responses <- r })
		}
		revoke := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: "writer"}}
		requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, l.Do(chief, changes(revoke)))
		repair, denied := l.Do(chief, Put("a/k", "chief")), 0
		for range backlog {
			if r := <-responses; r.GetCode() == kvoncev1.Code_OK {
				require.Less(t, r.GetIndex(), repair.GetIndex())
			} else {
				requireResponse(t, kvoncev1.Code_UNAUTHENTICATED, kvoncev1.Outcome_REFUSED, r)
				denied++
			}
		}
		require.NotZero(t, denied)
	})
}

func TestNoQueuedWriteKeepsAPermissionThatItsRoleLost(t *testing.T) {
	Run(t, 1, func(m *Node) { Slowly(m); m.Tuning.BatchRequests = 2 }, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		writer, chief := transport.Caller{Credentials: bearer("writer"), Session: 1}, transport.Caller{Credentials: bearer("chief"), Session: 2}
		queue := func(key string) <-chan *kvoncev1.Response {
			response := make(chan *kvoncev1.Response, 1)
			l.Service.Do(writer, Put(key, "v"), func(r *kvoncev1.Response) { response <- r })
			return response
		}
		for range 100 {
			queue("a/kept")
		}
		lost, kept := queue("a/lost"), queue("a/kept")
		narrowRole := user("writer", grant(kvoncev1.Grant_WRITE, kvoncev1.Grant_KEYS, "a/kept"))[0]
		requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, l.Do(chief, changes(narrowRole)))
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, (<-lost).GetCode())
		require.Equal(t, kvoncev1.Code_OK, (<-kept).GetCode())
	})
}
