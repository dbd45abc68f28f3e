package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// worker sends inbox calls for one consumer over raw gRPC, to simulate a client written in any
// language.
type worker struct {
	t      *testing.T
	leader kvoncev1.KVClient
}

func newWorker(t *testing.T, c *localcluster.Cluster) *worker {
	conn, err := grpc.NewClient(clustertest.WaitReady(t, c).ClientAddress(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &worker{t, kvoncev1.NewKVClient(conn)}
}

func (w *worker) call(key string, m *kvoncev1.InboxCall) *kvoncev1.InboxResult {
	w.t.Helper()
	m.Consumer, m.MessageKey = []byte("payments"), []byte(key)
	r, err := w.leader.Call(w.t.Context(), &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: &kvoncev1.Request{Tag: 1,
		Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: m}}}}})
	require.NoError(w.t, err)
	require.Equal(w.t, kvoncev1.Code_OK, r.GetResponse().GetCode(), r.GetResponse().GetMessage())
	return r.GetResponse().GetCommand().GetInbox()
}

// makeUncertain begins work with an external side effect and then abandons it, which leaves the
// message uncertain. It returns the downstream key.
func (w *worker) makeUncertain(key string, lease time.Duration) (downstream string) {
	w.t.Helper()
	g := w.call(key, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: &kvoncev1.Begin{Owner: []byte("0123456789abcdef"),
		LeaseMs: uint64(lease.Milliseconds()), External: true, SpanMs: uint64((24 * time.Hour).Milliseconds())}}})
	require.Equal(w.t, kvoncev1.InboxResult_GRANTED, g.GetStatus())
	r := w.call(key, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{Abandon: &kvoncev1.Abandon{Fence: g.GetFence()}}})
	require.Equal(w.t, kvoncev1.InboxResult_UNCERTAIN, r.GetStatus())
	return g.GetDownstreamKey()
}

// deliver processes a message in a single atomic call.
func (w *worker) deliver(key, body string) *kvoncev1.InboxResult {
	w.t.Helper()
	return w.call(key, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Delivery: &kvoncev1.Delivery{
		Fingerprint: []byte(body), Payload: []byte(body), PayloadBytes: uint64(len(body))}}}})
}

// runInbox runs "kvclient inbox", requires the given exit code, and returns standard output.
func (b *binary) runInbox(code int, words ...string) string {
	b.t.Helper()
	r := b.run("", append([]string{"inbox"}, words...)...)
	require.Equal(b.t, code, r.code, "%v: %s", words, r.stderr)
	if describesChange := words[0] == "consumer" && len(words) > 2; !describesChange {
		require.Equal(b.t, code != 0, r.stderr != "", "only a failed command may write to stderr")
	}
	return r.stdout
}

// runInboxJSON runs "kvclient inbox" with JSON output and returns the decoded object.
func (b *binary) runInboxJSON(words ...string) (f map[string]any) {
	b.t.Helper()
	require.NoError(b.t, json.Unmarshal([]byte(b.runInbox(exitOK, append(words, "-o", "json")...)), &f))
	return f
}

func TestInboxCommandsOnCluster(t *testing.T) {
	slow.Test(t)
	// The test workers cannot follow a leader change.
	c := clustertest.Start(t, localcluster.Config{Flags: clustertest.Steady()})
	t.Run("an uncertain message is resolved", func(t *testing.T) { resolveUncertain(t, c) })
	t.Run("a dead letter is redriven", func(t *testing.T) { redriveDeadLetter(t, c) })
	t.Run("a retention is declared", func(t *testing.T) { declareRetention(t, c) })
	t.Run("a message is processed once", func(t *testing.T) { processOnce(t, c) })
}

func resolveUncertain(t *testing.T, c *localcluster.Cluster) {
	b, w := newBinary(t, c), newWorker(t, c)
	downstream := w.makeUncertain("order-1", 10*time.Second)

	// The command is rejected because the worker's lease has not expired yet.
	b.runInbox(exitRejected, "resolve", "payments", "order-1", "--not-applied")
	row := strings.Split(strings.TrimSpace(b.runInbox(exitOK, "list", "payments")), "\t")
	require.Equal(t, []string{"order-1", "uncertain"}, row[:2])
	require.Equal(t, downstream, row[5])
	require.Contains(t, b.runInbox(exitOK, "list", "payments", "-o", "table"), "KEY      STATE      AGE")
	require.Empty(t, b.runInbox(exitOK, "list", "payments", "--older-than", "1h"))
	listed := b.runInboxJSON("list", "payments")["messages"].([]any)
	require.Len(t, listed, 1)
	require.Equal(t, downstream, listed[0].(map[string]any)["downstream_key"])

	require.Eventually(t, func() bool { return b.runInboxJSON("get", "payments", "order-1")["lease_ms"] == 0.0 }, clustertest.ReadyTimeout, 100*time.Millisecond)
	require.Equal(t, "OK\n", b.runInbox(exitOK, "resolve", "payments", "order-1", "--applied", "--result", "paid"))
	b.runInbox(exitRejected, "resolve", "payments", "order-1", "--not-applied")
	require.Contains(t, b.runInbox(exitOK, "get", "payments", "order-1"), "result             paid\n")
	require.Empty(t, b.runInbox(exitOK, "list", "payments", "--state", "uncertain"))
	again := w.deliver("order-1", "")
	require.Equal(t, kvoncev1.InboxResult_DUPLICATE, again.GetStatus())
	require.Equal(t, "paid", string(again.GetResult()))

	b.runInbox(exitNotFound, "get", "payments", "order-2")
	b.runInbox(exitNotFound, "resolve", "payments", "order-2", "--not-applied")
	require.EqualValues(t, 1, b.runInboxJSON("stats")["completed"])
}

func redriveDeadLetter(t *testing.T, c *localcluster.Cluster) {
	b, w := newBinary(t, c), newWorker(t, c)
	require.Equal(t, kvoncev1.InboxResult_PROCESSED, w.deliver("order-5", "USD 100").GetStatus())
	for _, body := range []string{"USD 200", "USD 300"} {
		require.Equal(t, kvoncev1.InboxResult_CONFLICT, w.deliver("order-5", body).GetStatus())
	}

	require.Len(t, strings.Split(strings.TrimSpace(b.runInbox(exitOK, "dead-letters", "payments")), "\n"), 2)
	require.Contains(t, b.runInbox(exitOK, "dead-letters", "payments", "-o", "table"), "REDRIVEN-AS")
	b.runInbox(exitUsage, "dead-letter", "payments", "order-5") // ambiguous: the key has two dead letters
	const first, second = "55534420323030", "55534420333030"
	require.Equal(t, "USD 200", b.runInboxJSON("dead-letter", "payments", "order-5", "--fingerprint", first)["payload"])
	require.Equal(t, "OK\n", b.runInbox(exitOK, "discard", "payments", "order-5", "--fingerprint", second))
	b.runInbox(exitNotFound, "discard", "payments", "order-5", "--fingerprint", second)

	require.Equal(t, kvoncev1.InboxResult_PROCESSED, w.deliver("order-6", "").GetStatus())
	// A completed key is never processed again.
	b.runInbox(exitRejected, "redrive", "payments", "order-5", "--as", "order-6")
	for range 2 {
		require.Equal(t, "USD 200", b.runInbox(exitOK, "redrive", "payments", "order-5", "--as", "order-5/2"))
	}
	b.runInbox(exitRejected, "redrive", "payments", "order-5", "--as", "order-5/3")
	require.Equal(t, "order-5/2", b.runInboxJSON("dead-letter", "payments", "order-5")["redriven_as"])
	require.Equal(t, kvoncev1.InboxResult_PROCESSED, w.deliver("order-5/2", "USD 200").GetStatus())
}

func declareRetention(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	b.runInbox(exitNotFound, "consumer", "invoices")
	require.Equal(t, "OK\n", b.runInbox(exitOK, "consumer", "invoices", "--retention", "720h", "--redelivery-horizon", "336h"))
	// This retention is rejected because the broker could redeliver a message after its record has
	// expired.
	b.runInbox(exitUsage, "consumer", "invoices", "--retention", "240h")
	require.Contains(t, b.runInbox(exitOK, "consumer", "invoices"), "retention          720h0m0s\n")
	require.Equal(t, "OK\n", b.runInbox(exitOK, "consumer", "invoices", "--retention", "400h"))
	require.Contains(t, b.runInbox(exitOK, "consumers"), "invoices\ttrue\t400h0m0s\t400h0m0s\t336h0m0s\t400h0m0s\n")
	require.Contains(t, b.runInbox(exitOK, "consumers", "-o", "table"), "REDELIVERY-HORIZON")
	require.Equal(t, 336*3.6e6, b.runInboxJSON("consumer", "invoices")["redelivery_horizon_ms"])
	b.runInbox(exitOK, "consumer", "invoices", "--retention", "1h", "--redelivery-horizon", "0")
	require.Equal(t, "OK\n", b.runInbox(exitOK, "consumer", "invoices", "--default"))
	b.runInbox(exitNotFound, "consumer", "invoices") // the consumer has no messages
}

func processOnce(t *testing.T, c *localcluster.Cluster) {
	b := newBinary(t, c)
	pay := func(body string) result {
		return b.run(`{"then":[{"increment":{"key":"paid","by":100}}]}`, "inbox", "process", "orders", "order-1", "--body", body, "--result", "receipt 1")
	}
	require.Equal(t, result{exitOK, "OK\n", ""}, pay("USD 100"))
	require.Equal(t, result{exitOK, "duplicate\n", ""}, pay("USD 100"))
	require.Equal(t, exitRejected, pay("USD 200").code)
	require.Equal(t, "100", b.run("", "get", "paid").stdout)
	require.Equal(t, "USD 200", b.runInboxJSON("dead-letter", "orders", "order-1")["payload"])
	require.Equal(t, result{exitOK, "OK\n", ""}, b.run("", "inbox", "process", "orders", "order-2"), "without a transaction")
	require.Equal(t, result{exitOK, "OK\n", ""}, b.run("\n", "inbox", "process", "orders", "order-3"), "blank input, as from a bare echo")
}
