package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestFailedComparisonIsReportedAfterTheResultHasExpired(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		_, err := f.Inbox().DeclareConsumer(ctx, "debits", Spans{ResultRetention: time.Second})
		require.NoError(t, err)
		_, err = f.Increment(ctx, "balance", 50)
		require.NoError(t, err)
		debit := func(key string, amount int64) Receipt {
			txn := f.Txn().If(Number("balance").GreaterOrEqual(amount)).Then(OpIncrement("balance", -amount))
			receipt, err := f.Client.Consumer("debits").Process(ctx, Message{Key: key}, txn, RecordFailed())
			require.NoError(t, err)
			return receipt
		}
		for key, amount := range map[string]int64{"paid": 10, "declined": 100} {
			for !debit(key, amount).ResultGone {
				time.Sleep(time.Second)
			}
			require.Equal(t, key == "paid", debit(key, amount).Txn.Succeeded, key)
			record, err := f.Inbox().Message(ctx, "debits", key)
			require.NoError(t, err)
			require.Equal(t, key == "declined", record.CompareFailed, key)
		}
	})
}
