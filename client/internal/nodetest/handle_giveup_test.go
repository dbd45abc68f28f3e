package nodetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
)

func TestIsGiveUpRecognizesTheErrorOfHandle(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, rejection := f.Consumer("rejecting").Handle(t.Context(), payment, returning(GiveUp(errBankDown)))
		require.True(t, consume.IsGiveUp(rejection))

		_, err := f.Consumer("passing-on").Handle(t.Context(), payment, returning(rejection))
		require.False(t, consume.IsGiveUp(err), "the rejection concerns another message")
		_, err = f.Consumer("passing-on").Handle(t.Context(), payment, returning(nil))
		require.NoError(t, err)

		_, err = f.Consumer("external", WithExternal(0)).Handle(t.Context(), payment, returning(GiveUp(errBankDown)))
		require.ErrorIs(t, err, ErrUncertain)
		require.False(t, consume.IsGiveUp(err), "the message may have had an effect")
	})
}
