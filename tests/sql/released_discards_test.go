package integration

import (
	"cmp"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

func TestDiscardedMessagesOfEarlierReleasesStayRejected(t *testing.T) {
	t.Parallel()
	for _, version := range released.Supporting(8) { // The state came with the release that added this level.
		dir := doctest.Path(t, "internal/testkit/released/record/testdata/"+version[:7]+"/sql")
		for _, dialect := range allDialects {
			t.Run(released.Numbers[version]+"/"+string(dialect), func(t *testing.T) {
				t.Parallel()
				loadDump(t, dialect, readDump(t, filepath.Join(dir, string(dialect)+".discards"))).requireDiscarded()
			})
		}
	}
}

// With -record, this test saves a discarded message as a part of a release's recording.
func TestDumpOfCurrentVersionKeepsADiscardedMessage(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.discardPayment(b.open(sqlinbox.WithRetention(century)))
		name := filepath.Join(cmp.Or(*recordTo, t.TempDir()), string(b.Dialect)+".discards")
		schema, err := sqlinbox.Schema(b.Dialect)
		require.NoError(t, err)
		saveDump(t, name, schema, b.dumpTable("kvonce_inbox_messages", "*"))
		loadDump(t, b.Dialect, readDump(t, name)).requireDiscarded()
	})
}

// requireDiscarded checks that payment 0 is rejected, and that a correction can take its key.
func (b *bank) requireDiscarded() {
	inbox := b.open()
	_, err := b.once(inbox, payment(0), credit)
	require.ErrorIs(b.t, err, client.ErrDead)

	correction := correctionOfFirstPayment(1)
	b.apply(inbox, correction)
	b.requireBalances(correction)
}
