package external

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/localcluster"
	"github.com/kvonce/kvonce/internal/localcluster/clustertest"
)

// accounts is the number of accounts. Payments that are in flight at the same time debit different
// accounts.
const accounts = 1000

const inboxSchema = `
	create table inbox (consumer text, message_key text, fingerprint bytea not null, result bytea, primary key (consumer, message_key));
	create table accounts (id bigint primary key, balance bigint not null);
	insert into accounts select id, 0 from generate_series(0, 999) id`

// process is an SQL statement that records a message and debits an account, unless the message is a
// duplicate. Because it is a single statement, it is atomic.
const process = `
	with new as (insert into inbox values ('payments', $1, $2, 'paid') on conflict do nothing returning 1)
	update accounts set balance = balance - 100 where id = $3 and exists (select from new)`

// BenchmarkInbox compares exactly-once message processing in a PostgreSQL table and in a
// three-process kvonce cluster, with 256 messages in flight. Both run on this machine and fsync
// every commit.
func BenchmarkInbox(b *testing.B) {
	ctx := context.Background()
	message := func(i int64) client.Message {
		return client.Message{Key: "order-" + strconv.FormatInt(i, 10) + "/payment", Body: []byte("USD 100"), Fingerprint: make([]byte, 32)}
	}
	db := startDatabase(b)
	_, err := db.Exec(ctx, inboxSchema)
	require.NoError(b, err)
	k, err := client.Open(ctx, client.WithEndpoints(clustertest.Start(b, localcluster.Config{Log: io.Discard}).Endpoints()...))
	require.NoError(b, err)
	defer func() { require.NoError(b, k.Close(ctx)) }()
	payments := k.Consumer("payments")
	clustertest.Compare(b,
		clustertest.Way{Name: "postgres", Call: func(i int64) error {
			m := message(i)
			done, err := db.Exec(ctx, process, m.Key, m.Fingerprint, i%accounts)
			if err == nil && done.RowsAffected() != 1 {
				err = fmt.Errorf("%s debited %d accounts", m.Key, done.RowsAffected())
			}
			return err
		}},
		clustertest.Way{Name: "kvonce", Call: func(i int64) error {
			debit := k.Txn().Then(client.OpIncrement("accounts/"+strconv.FormatInt(i%accounts, 10), -100))
			_, err := payments.Process(ctx, message(i), debit, client.RecordResult([]byte("paid")))
			return err
		}},
	)
}
