package nodetest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestStepKeyPanicMentionsTheMissingOption(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, err := f.Consumer("c").Handle(t.Context(), payment, func(_ context.Context, w *Work) ([]byte, error) {
			return []byte(w.Grant.StepKey("capture")), nil
		})
		require.ErrorContains(t, err, "WithExternal")
	})
}

func TestPanicStackIsLoggedButNotStored(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		handleOnce(t.Context(), c, payment, func(context.Context, *Work) ([]byte, error) { panic("boom") })
		require.Equal(t, "handler panicked: boom", f.record(c).LastError)
		require.Contains(t, f.log.String(), "handle_errortext_test.go")
	})
}
