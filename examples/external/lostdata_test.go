package external

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const runbookPage = "docs/operations/runbook.md"

// runRepair is the runbook's program.
func runRepair(ctx context.Context, c *client.Client, source client.Source, debit client.Handler) error {
	repair := func(ctx context.Context, w *client.Work) ([]byte, error) {
		record, err := c.Inbox().Message(ctx, "debits", w.Message.Key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return nil, err
		}
		sum := sha256.Sum256(w.Message.Body) // or your own Message.Fingerprint
		if record.State != client.MessageCompleted || !bytes.Equal(record.Fingerprint, sum[:]) {
			return nil, nil
		}
		return debit(ctx, w)
	}
	return c.Consumer("debits-repair", client.WithoutLease()).Run(ctx, source, repair)
}

func TestRepairProgramIsTheDocumentedOne(t *testing.T) {
	documented := doctest.Blocks(t, runbookPage, "repair-handler")[0].Text
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	require.Contains(t, words(doctest.Read(t, "examples/external/lostdata_test.go")), words(documented))
}

func TestLostCommitsAreRepairedByReplayingTheStream(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	x := newLostData(t)
	debits := x.kv.Consumer("debits", client.WithExternal(24*time.Hour))
	normal := func(ctx context.Context, source client.Source) error { return debits.Run(ctx, source, x.debit) }
	survivors := x.publishPayments(0, 100)
	x.consume("workers", normal)
	x.exec("create table backup as table debits")

	// Of two bodies with one key, the one that was applied is the later one in the stream.
	_, err := debits.Handle(t.Context(), client.Message{Key: "payment-199", Body: []byte("USD 199")}, x.debit)
	require.NoError(t, err)
	x.publish("payment-199", "a conflicting body")
	x.publish("declined", "USD 1000")
	lost := x.publishPayments(100, 200)
	x.consume("workers", normal)
	x.exec("truncate debits; insert into debits table backup")
	x.declined = "" // the reason for the rejection is gone, but no operator has retried the message

	x.consume("same-name", normal)
	require.ElementsMatch(t, survivors, x.rows(), "the inbox treats the lost rows as duplicates")

	x.kvclient("repair-consumer")
	x.consume("repair", func(ctx context.Context, source client.Source) error {
		return runRepair(ctx, x.kv, source, x.debit)
	})
	require.ElementsMatch(t, append(survivors, lost...), x.rows())
}

// lostData is a stream, a cluster and a database.
type lostData struct {
	t         *testing.T
	db        *pgxpool.Pool
	js        jetstream.JetStream
	kv        *client.Client
	endpoints []string
	declined  string // the key that the handler rejects
}

func newLostData(t *testing.T) *lostData {
	x := &lostData{t: t, db: startDatabase(t), js: brokerserver.StartNATS(t).Connect(t), declined: "declined"}
	x.exec("create table debits (message_key text primary key, what text not null)")
	for _, name := range []string{"payments", "dead"} {
		_, err := x.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name}})
		require.NoError(t, err)
	}
	x.endpoints = clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	var err error
	x.kv, err = client.Open(t.Context(), client.WithEndpoints(x.endpoints...))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, x.kv.Close(context.Background())) })
	return x
}

func (x *lostData) debit(ctx context.Context, w *client.Work) ([]byte, error) {
	if w.Message.Key == x.declined {
		return nil, client.GiveUp(client.NotSent(errors.New("the account is closed")))
	}
	_, err := x.db.Exec(ctx, "insert into debits values ($1, $2) on conflict do nothing", w.Message.Key, string(w.Message.Body))
	return nil, err
}

func (x *lostData) exec(statements string) {
	_, err := x.db.Exec(x.t.Context(), statements)
	require.NoError(x.t, err)
}

func (x *lostData) rows() []string {
	rows, err := x.db.Query(x.t.Context(), "select what from debits")
	require.NoError(x.t, err)
	bodies, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(x.t, err)
	return bodies
}

func (x *lostData) publish(key, body string) {
	message := &nats.Msg{Subject: "payments", Header: nats.Header{"Payment-Id": {key}}, Data: []byte(body)}
	_, err := x.js.PublishMsg(x.t.Context(), message)
	require.NoError(x.t, err)
}

func (x *lostData) publishPayments(from, to int) (bodies []string) {
	for i := from; i < to; i++ {
		body := fmt.Sprint("USD ", i)
		x.publish(fmt.Sprint("payment-", i), body)
		bodies = append(bodies, body)
	}
	return bodies
}

// consume calls run until a JetStream consumer has caught up. A new one starts at the first
// message.
func (x *lostData) consume(durable string, run func(context.Context, client.Source) error) {
	ctx, stop := context.WithCancel(x.t.Context())
	defer stop()
	consumer, err := x.js.CreateOrUpdateConsumer(ctx, "payments", jetstream.ConsumerConfig{Durable: durable, MaxAckPending: -1})
	require.NoError(x.t, err)
	stopped := make(chan error, 1)
	go func() {
		stopped <- run(ctx, kvnats.NewSource(kvnats.Config{
			JetStream: x.js, Stream: "payments", Consumer: durable, DeadLetterSubject: "dead",
			Key: func(m jetstream.Msg) (string, error) { return m.Headers().Get("Payment-Id"), nil },
		}))
	}()
	require.Eventually(x.t, func() bool {
		info, err := consumer.Info(ctx)
		return len(stopped) > 0 || (err == nil && info.NumPending == 0 && info.NumAckPending == 0)
	}, 2*time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(x.t, <-stopped)
}

// kvclient runs the runbook's commands that have the marker.
func (x *lostData) kvclient(marker string) {
	for _, command := range doctest.Commands(x.t, runbookPage, marker) {
		cmd := exec.Command(clustertest.BuildClient(x.t), strings.Fields(command)[1:]...)
		cmd.Env = append(os.Environ(), "KVCLIENT_ENDPOINTS="+strings.Join(x.endpoints, ","), "KVCLIENT_TIMEOUT=2m")
		output, err := cmd.CombinedOutput()
		require.NoError(x.t, err, "%s: %s", command, output)
	}
}
