package service_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const dayMs = 24 * 60 * 60 * 1000

func settingsCommand(name string, value uint64) *kvoncev1.Command {
	return &kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{
		Settings: []*kvoncev1.SetSettings_Setting{{Name: name, Value: value}}}}}
}

func writeRequest(c *kvoncev1.Command) *kvoncev1.Request {
	r := Increment(1, "")
	r.GetWrite().Command = c
	return r
}

// registrar registers clients on a node, each with a new secret.
type registrar struct {
	node *Node
	n    int
}

func (g *registrar) register(token, name string, ttlMs uint64) (transport.Caller, *kvoncev1.Response) {
	g.n++
	r, verifier := RegisterRequest(fmt.Sprint(g.n), ttlMs)
	r.GetRegister().Name = name
	out := g.node.Do(transport.Caller{Credentials: bearer(token)}, r)
	return transport.Caller{Credentials: bearer(token), ClientID: out.GetRegistered().GetClientId(), Verifier: verifier}, out
}

// fill registers long-lived clients until the cluster rejects one, and returns how many it accepted
// and the rejection.
func (g *registrar) fill(t *testing.T, token string) (int, *kvoncev1.Response) {
	for n := range 1000 {
		if _, out := g.register(token, "app", dayMs); out.GetCode() != kvoncev1.Code_OK {
			require.Equal(t, kvoncev1.Code_CLIENTS_FULL, out.GetCode(), out.GetMessage())
			return n, out
		}
	}
	require.Fail(t, "the number of clients is not limited")
	return 0, nil
}

func TestKvclientRegistersWhileTheRegistryIsFull(t *testing.T) {
	t.Parallel()
	for _, auth := range []bool{true, false} {
		Run(t, 1, nil, func(t *testing.T, c *Cluster) {
			l := enableAuth(t, c)
			mustCall(t, l, "chief", changes(enable(auth)))
			mustCall(t, l, "chief", unregistered(settingsCommand("max_clients", 3)))
			g := registrar{node: l}
			n, _ := g.fill(t, "reader")
			require.Equal(t, 3, n)
			if auth {
				_, out := g.register("reader", "kvclient", 30_000)
				require.Equal(t, kvoncev1.Code_CLIENTS_FULL, out.GetCode(), "the name alone gives no reserve")
				n, _ = g.fill(t, "operator")
				require.Equal(t, 64, n, "an application that runs as an operator gets only part of the reserve")
			}
			for _, ttlMs := range []uint64{30_000, 0} {
				caller, out := g.register("chief", "kvclient", ttlMs)
				require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
				out = l.Do(caller, writeRequest(settingsCommand("max_clients", 1)))
				require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
			}
		})
	}
}

func beginExternal(key string, owner byte) *kvoncev1.Request {
	r := inboxRequest("mail", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: &kvoncev1.Begin{
		Delivery: &kvoncev1.Delivery{}, Owner: []byte(strings.Repeat(string('a'+owner), 16)), External: true, SpanMs: dayMs}}})
	r.GetUnregistered().GetInbox().MessageKey = []byte(key)
	return r
}

func messageRequest(key string, call *kvoncev1.InboxCall) *kvoncev1.Request {
	r := inboxRequest("mail", call)
	call.MessageKey = []byte(key)
	return r
}

func abandonRequest(key string, a *kvoncev1.Abandon) *kvoncev1.Request {
	return messageRequest(key, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{Abandon: a}})
}

func TestOperatorCommandsWorkWhileQuotasAreExhausted(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		call := func(r *kvoncev1.Request) *kvoncev1.InboxResult {
			return mustCall(t, l, "chief", r).GetCommand().GetInbox()
		}
		payload := make([]byte, 8000)
		call(abandonRequest("dead", &kvoncev1.Abandon{Fence: call(beginExternal("dead", 1)).GetFence(),
			NotSent: true, GiveUp: true, Payload: payload, PayloadBytes: 8000}))
		call(abandonRequest("uncertain", &kvoncev1.Abandon{Fence: call(beginExternal("uncertain", 1)).GetFence()}))
		time.Sleep(2 * time.Minute) // the lease ends

		g := registrar{node: l}
		hoarder, _ := g.register("chief", "app", dayMs)
		call(Put("large", strings.Repeat("v", 1<<20)))
		get := txn(&kvoncev1.Op{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte("large")}}}).GetUnregistered()
		get.GetTxn().ThenOps = get.GetTxn().GetElseOps()
		require.Equal(t, kvoncev1.Code_OK, l.Do(hoarder, writeRequest(get)).GetCode())
		for name, limit := range map[string]uint64{"total_answer_bytes": 1 << 20, "key_space_bytes": 1 << 20,
			"inbox_records": 1, "inbox_consumers": 1, "inbox_dead_letters": 1, "inbox_consumer_bytes": 1} {
			call(unregistered(settingsCommand(name, limit)))
		}
		require.Equal(t, kvoncev1.Code_INBOX_FULL, l.Do(transport.Caller{Credentials: bearer("chief")}, beginExternal("new", 1)).GetCode())

		pause := &kvoncev1.InboxCall{Consumer: []byte("unseen"), Kind: &kvoncev1.InboxCall_Pause{Pause: &kvoncev1.Pause{}}}
		for name, r := range map[string]*kvoncev1.Request{
			"resolve": messageRequest("uncertain", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Resolve{
				Resolve: &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_GIVEN_UP}}}),
			"redrive": messageRequest("dead", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Redrive{
				Redrive: &kvoncev1.Redrive{NewMessageKey: []byte("again"), RedriveKey: "1"}}}),
			"stop":     messageRequest("unseen", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Stop{Stop: &kvoncev1.Stop{}}}),
			"pause":    unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: pause}}),
			"settings": unregistered(settingsCommand("window", 100)),
			"access":   changes(user("anna")...),
		} {
			caller, _ := g.register("chief", "kvclient", 30_000)
			if out := l.Do(caller, writeRequest(r.GetUnregistered())); out.GetCode() != kvoncev1.Code_OK {
				t.Errorf("%s: %v: %s", name, out.GetCode(), out.GetMessage())
			}
		}
	})
}

func expireRequest(ids ...uint64) *kvoncev1.Request {
	return unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_ExpireClients{ExpireClients: &kvoncev1.ExpireClients{Ids: ids}}})
}

func TestOperatorFindsAndExpiresTheClientsOfAUser(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		mustCall(t, l, "chief", unregistered(settingsCommand("max_clients_per_user", 2)))
		g := registrar{node: l}
		_, out := g.fill(t, "reader")
		require.Contains(t, out.GetMessage(), "max_clients_per_user=2")
		require.Contains(t, warningsByName(l.Service)["max_clients_per_user"], `of user "reader" is 100% used`)
		_, out = g.register("writer", "app", dayMs)
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), "other users are not affected")
		listed, err := l.Service.ListClients(contextAs(t, "operator"), &kvoncev1.ListClientsRequest{})
		require.NoError(t, err)
		for i, user := range []string{"reader", "reader", "writer"} {
			require.Equal(t, user, listed.GetClients()[i].GetUser())
		}

		newEvents()
		follower := c.Others(l)[0].Service
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, follower.Call(contextAs(t, "writer"), expireRequest(1)).GetCode())
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, follower.Call(contextAs(t, "operator"), expireRequest()).GetCode())
		require.Equal(t, kvoncev1.Code_OK, follower.Call(contextAs(t, "operator"), expireRequest(1, 2)).GetCode())
		require.Equal(t, []string{"writer|10.0.0.7:999|clients expire|1|REFUSED|NOT_ALLOWED|",
			"operator|10.0.0.7:999|clients expire|1 2|APPLIED|OK|"}, newEvents())
		n, _ := g.fill(t, "reader")
		require.Equal(t, 2, n)
	})
}
