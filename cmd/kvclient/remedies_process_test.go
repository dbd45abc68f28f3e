package main

import (
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// remedy runs the commands of a marked block of the runbook, and returns their output.
func (u *inboxUser) remedy(marker string) (all result) {
	u.t.Helper()
	for _, command := range doctest.Commands(u.t, "docs/operations/runbook.md", marker) {
		r := u.cli(exitOK, strings.TrimPrefix(command, "kvclient "))
		all.stdout, all.stderr = all.stdout+r.stdout, all.stderr+r.stderr
	}
	return all
}

// fillRegistry registers clients as the user until the cluster rejects one, and returns them.
func (u *inboxUser) fillRegistry(name string, ttl time.Duration) (clients []*client.Client) {
	options := []client.Option{client.WithEndpoints(u.endpoints), client.WithName(name), client.WithTTL(ttl),
		client.WithEagerRegistration(), client.WithoutWaitingForRoom()}
	if u.token != "" {
		options = append(options, client.WithToken(u.token))
	}
	for {
		c, err := client.Open(u.t.Context(), options...)
		if err != nil {
			require.ErrorIs(u.t, err, client.ErrClientsFull)
			return clients
		}
		u.t.Cleanup(func() { _ = c.Close(u.t.Context()) })
		clients = append(clients, c)
		require.Less(u.t, len(clients), 1000)
	}
}

func TestRemediesForAFullClientRegistry(t *testing.T) {
	t.Parallel()
	u := startInboxUsers(t)
	u.root.cli(exitOK, "user set batch shop")
	batch := newInboxUser(t, u.cluster, strings.TrimSpace(u.root.cli(exitOK, "token create batch").stdout))
	u.root.cli(exitOK, "settings set max_clients=5 removals_per_entry=2")
	u.root.cli(exitOK, "clients expire --name kvclient") // the client of "auth enable" could not close
	require.Len(t, batch.fillRegistry("importer", 24*time.Hour), 5)
	require.Contains(t, u.worker.cli(exitLimit, "inbox process payments 1").stderr, "CLIENTS_FULL")
	u.restart(t)
	require.Regexp(t, `BYTES\n`, u.monitor.cli(exitOK, "clients").stdout, "plain output keeps its released columns")
	u.monitor.cli(exitNotAllowed, "clients expire --user batch")
	u.root.cli(exitUsage, "clients expire --user=")
	require.Contains(t, u.root.cli(exitOK, "clients expire --user btach").stderr, "no registered client matches")

	out := u.root.remedy("clients-full").stdout
	require.Regexp(t, `USER\n\d+ +importer .* batch\n`, out)
	require.Contains(t, out, "Clients expired: 5.")
	u.worker.cli(exitOK, "inbox process payments 1")
}

// Every quota is exhausted at once, and the inbox is paused.
func TestAdministratorsCommandsNeedNoExhaustedResource(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, err := released.Build(t.Context(), released.Latest, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	for name, auth := range map[string]bool{"without authentication": false, "with authentication": true} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.Start(t, localcluster.Config{Nodes: 1})
			u := newInboxUser(t, c, "")
			if auth {
				u = newInboxUser(t, c, strings.TrimSpace(u.cli(exitOK, "auth enable").stdout))
			}
			hoarder := exhaustQuotas(u)
			require.Contains(t, u.cli(exitOK, "status").stdout, "total_answer_bytes")
			previous := &inboxUser{&binary{t: t, path: old.Client, endpoints: u.endpoints, env: u.env}, u.address, u.token}
			administer(previous, "old")
			u.fillRegistry("kvclient", oneShotTTL) // even the reserve
			administer(u, "new")

			u.post(http.StatusOK, "resume/by-http", "")
			u.post(http.StatusOK, "resolve/payments/http", `{"verdict":"dead"}`)
			u.request(http.StatusOK, http.MethodPost, "/v1/clients/expire?ids="+number(hoarder), "")
			require.NotContains(t, u.cli(exitOK, "status").stdout, "total_answer_bytes")
			require.Contains(t, u.cli(exitOK, "clients expire --name kvclient").stdout, "Clients expired: ")
			u.cli(exitOK, "delete large")
		})
	}
}

// exhaustQuotas leaves the uncertain messages "old", "new" and "http", and returns the ID of a
// client that exceeds total_answer_bytes.
func exhaustQuotas(u *inboxUser) (hoarder uint64) {
	for _, key := range []string{"dead", "old", "new", "http"} {
		grant := u.post(http.StatusOK, "begin/payments/"+key, `{"owner":"a","external":true,"span_ms":0,"lease_ms":1}`)
		if key == "dead" {
			u.post(http.StatusOK, "abandon/payments/dead", `{"fence":%v,"not_sent":true,"give_up":true}`, grant["fence"])
		}
	}
	u.awaitMetric("inbox_uncertain 3")
	u.request(http.StatusCreated, http.MethodPut, "/v1/kv/large", strings.Repeat("v", 1<<20))
	hoarder = hoard(u, "large")
	u.cli(exitOK, "inbox pause --all")
	u.cli(exitOK, "settings set max_clients=2 total_answer_bytes=1MiB key_space_bytes=1MiB http_key_records=1 "+
		"inbox_records=1 inbox_consumers=1 inbox_dead_letters=1 inbox_consumer_bytes=1")
	u.cli(exitOK, "clients expire --name kvclient") // the client of "auth enable" could not close
	u.fillRegistry("app", 24*time.Hour)
	return hoarder
}

// hoard registers a client that reads a key in a write and never acknowledges the response.
func hoard(u *inboxUser, key string) (id uint64) {
	conn, err := grpc.NewClient(u.endpoints, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	require.NoError(u.t, err)
	defer conn.Close()
	ctx, secret := u.t.Context(), []byte("0123456789abcdef")
	if u.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+u.token)
	}
	call := func(hello *kvoncev1.Hello, r *kvoncev1.Request) *kvoncev1.Response {
		out, err := kvoncev1.NewKVClient(conn).Call(ctx, &kvoncev1.CallRequest{Hello: hello, Request: r})
		require.NoError(u.t, err)
		require.Equal(u.t, kvoncev1.Code_OK, out.GetResponse().GetCode(), "%v", out)
		return out.GetResponse()
	}
	register, _ := memcluster.RegisterRequest(string(secret), uint64(time.Hour.Milliseconds()))
	id = call(nil, register).GetRegistered().GetClientId()
	write := memcluster.Increment(1, key)
	write.GetWrite().Command.Kind = &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{
		ThenOps: []*kvoncev1.Op{{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte(key)}}}}}}
	call(&kvoncev1.Hello{ClientId: id, Secret: secret}, write)
	return id
}

func administer(u *inboxUser, name string) {
	for _, command := range []string{"settings set window=100", "user set NAME", "user delete NAME", "inbox resume NAME",
		"inbox pause NAME", "inbox resolve payments NAME --dead --reason=test", "inbox consumer payments --retention=1h"} {
		u.cli(exitOK, strings.ReplaceAll(command, "NAME", name))
	}
}

func TestRemedyForAClockThatWasAhead(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	kvnode, clock := clustertest.Build(t, "-tags", "faults"), filepath.Join(t.TempDir(), "clock")
	require.NoError(t, os.WriteFile(clock, []byte("8760h"), 0o600))
	c := clustertest.Start(t, localcluster.Config{Binary: kvnode, Nodes: 1, Env: []string{"KVNODE_CLOCK_OFFSET_FILE=" + clock}})
	u, n := newInboxUser(t, c, ""), c.Nodes()[0]
	const begin = `{"owner":"a","external":true,"span_ms":86400000,"lease_ms":%d}`
	live := u.post(http.StatusOK, "begin/payments/live", begin, time.Hour.Milliseconds())
	u.post(http.StatusOK, "begin/payments/crashed", begin, 1)

	// Neither correcting the clock nor a recovery lowers the mark.
	_, err := n.Stop(t.Context())
	require.NoError(t, err)
	require.NoError(t, os.Remove(clock))
	out, err := exec.Command(kvnode, "recover", "--confirm", "--id=n1", "--data-dir="+n.DataDir()).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NoError(t, n.Start(t.Context()))
	clustertest.WaitReady(t, c)
	u.awaitMetric("clock_mark_alarm 1")
	require.Contains(t, u.cli(exitOK, "status").stdout, "kvclient clock reset-mark")
	require.Equal(t, "CLOCK_BEHIND", u.post(http.StatusServiceUnavailable, "begin/payments/new", begin, 1000)["code"])

	require.Contains(t, u.remedy("clock-mark").stdout, "Idempotency windows closed: 2.")
	u.awaitMetric("clock_mark_alarm 0")
	u.post(http.StatusOK, "complete/payments/live", `{"fence":%v}`, live["fence"])
	require.Equal(t, "UNCERTAIN", u.post(http.StatusConflict, "begin/payments/crashed", begin, 1000)["code"])
	u.post(http.StatusOK, "begin/payments/new", begin, 1000)
	require.Contains(t, u.cli(exitOK, "clock reset-mark").stdout, "nothing changed")
}
