package nodetest

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestKeysThatUnrelatedMessagesWouldShareAreRejected(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var missing any
		c := f.Consumer("c")
		for _, m := range []Message{
			{Key: fmt.Sprint(missing)},
			{Key: "null"},
			{Key: fmt.Sprintf("order/%s", missing)},
			{Key: fmt.Sprint(missing, ":", missing)},
			{Key: fmt.Sprint("order/", float64(1234567890123456789))},
			{Key: "a", Entity: "undefined", Sequence: 1},
		} {
			_, err := c.Handle(t.Context(), m, func(context.Context, *Work) ([]byte, error) { return nil, nil })
			require.ErrorIs(t, err, ErrInvalid, m.Key)
			_, err = c.Process(t.Context(), m, f.Txn())
			require.ErrorIs(t, err, ErrInvalid, m.Key)
			_, _, err = c.Begin(t.Context(), m)
			require.ErrorIs(t, err, ErrInvalid, m.Key)
			requireErrors(t, c.ProcessBatch(t.Context(), []BatchItem{{Message: m}, {Message: Message{Key: "b"}}}),
				ErrInvalid, nil)
		}
	})
}

func TestKeysThatResemblePlaceholdersAreAccepted(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, key := range []string{"user/null", "none", "1234567890123456789", "1.2345678e+07", "7.12345E67-9ABC"} {
			_, err := f.Consumer("c").Process(t.Context(), Message{Key: key}, f.Txn())
			require.NoError(t, err, key)
		}
	})
}
