package nodetest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestPutNextReturnsKeysInCommitOrder(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		lock, err := f.Lock(ctx, "job")
		require.NoError(t, err)
		entry := OpPutNext("log/", []byte("entry"), TTL(time.Hour))
		var created []string
		for _, c := range []Commands{f.Commands, lock.Commands, f.Unregistered().Commands} {
			r, err := c.Txn().Then(entry, entry).Commit(ctx)
			require.NoError(t, err)
			require.Nil(t, r.Ops[0].Previous)
			created = append(created, r.Ops[0].Key, r.Ops[1].Key)
		}
		items := []BatchItem{
			{Message: Message{Key: "a"}, Txn: f.Txn().Then(entry)},
			{Message: Message{Key: "b"}, Txn: f.Txn().Then(entry)},
		}
		for range 2 {
			for _, r := range f.Consumer("c").ProcessBatch(ctx, items) {
				require.NoError(t, r.Err)
				require.Equal(t, r.Receipt.Duplicate, slices.Contains(created, r.Receipt.Txn.Ops[0].Key))
				if !r.Receipt.Duplicate {
					created = append(created, r.Receipt.Txn.Ops[0].Key)
				}
			}
		}

		var listed []string
		for kv, err := range f.List(ctx, "log/") {
			require.NoError(t, err)
			require.Positive(t, kv.TTL)
			listed = append(listed, kv.Key)
		}
		require.Equal(t, created, listed)
	})
}

func TestFirstWriteWaitsForTheFeatureLevelOfANewCluster(t *testing.T) {
	withNewCluster(t, func(t *testing.T, f *inboxFixture) {
		require.Less(t, f.cluster.Leader().View().Level(), uint64(fsm.FeatureLevel))
		f.commit(OpPutNext("log/", nil))
	})
}

func TestFailedComparisonHidesTheUndoneElseBranch(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		txn := f.Txn().If(Number("balance").GreaterOrEqual(1)).Else(OpPutNext("declines/", nil))
		receipt, err := f.Consumer("c").Process(t.Context(), payment, txn)
		requireNotApplied(t, ErrCompareFailed, err)
		require.Empty(t, receipt.Txn.Ops)
	})
}

func TestFailureReportsItsKeyOutsideItsText(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		f.store("log/secret", "text")
		for want, build := range map[error]func(*Txn){
			ErrLaterKeyExists: func(txn *Txn) { txn.Then(OpPutNext("log/", nil)) },
			ErrNotANumber:     func(txn *Txn) { txn.If(Number("log/secret").LessOrEqual(0)) },
		} {
			txn := f.Txn()
			build(txn)
			c := f.Consumer(want.Error(), WithMaxAttempts(1))
			_, commitErr := txn.Commit(ctx)
			batch := c.ProcessBatch(ctx, []BatchItem{{Message: payment, Txn: txn}, {Message: Message{Key: "other"}}})
			for _, err := range []error{commitErr, batch[0].Err} {
				requireNotApplied(t, want, err)
				require.Equal(t, "log/secret", err.(*Error).Key)
				require.NotContains(t, err.Error(), "secret")
			}

			out := handleOnce(ctx, c, payment, func(_ context.Context, w *Work) ([]byte, error) {
				build(w.Txn)
				return nil, nil
			})
			require.ErrorIs(t, out.dead, ErrAttemptsExhausted)
			require.NotContains(t, f.lettersOf(f.nameOf(c), payment.Key)[0].Text, "secret")
		}
	})
}

func TestRelationThatTheNodeDoesNotKnowNamesTheRemedy(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const future = 257 // As a byte, it would mean equal.
		compare := &kvoncev1.Compare{Key: []byte("n"), Relation: future, Target: &kvoncev1.Compare_Number{}}
		txn := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{Compares: []*kvoncev1.Compare{compare}}}}
		_, err := testclient.DriverOf(f.Client).NewWrite(engine.Command{Proto: txn}).Run(t.Context())
		require.Regexp(t, "UNKNOWN_COMMAND.*upgrade all members", err)
	})
}
