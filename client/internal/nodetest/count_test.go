package nodetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestCountOnlyCountsLiveKeysInOnePage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.set("page_keys", 2)
		for i := range 5 {
			f.store(fmt.Sprint("k/", i), "v")
		}
		f.commit(OpPut("k0", nil), OpPut("k/expiring", []byte("v"), TTL(time.Second)))
		f.awaitAbsent("k/expiring")
		for _, option := range []ReadOption{KeysOnly(), Consistent(), Reverse(), Serializable(), Limit(1)} {
			var counts []uint64
			for page, err := range f.Pages(t.Context(), "k/", PrefixEnd("k/"), CountOnly(), option) {
				require.NoError(t, err)
				require.Empty(t, page.KeyValues)
				counts = append(counts, page.Count)
			}
			require.Equal(t, []uint64{5}, counts)
		}
	})
}

func TestPagesWithKeysHaveTheirCount(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.commit(OpPut("a", nil), OpPut("b", nil), OpPut("c", nil))
		for _, option := range []ReadOption{KeysOnly(), Consistent()} {
			var counts []uint64
			for page, err := range f.Pages(t.Context(), "", "", Limit(2), option) {
				require.NoError(t, err)
				counts = append(counts, page.Count)
			}
			require.Equal(t, []uint64{2, 1}, counts)
		}
	})
}

func TestCallsThatReturnOnlyKeysRejectCountOnly(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, err := f.GetPrefix(t.Context(), "k/", CountOnly())
		errs := []error{err}
		for _, err := range f.List(t.Context(), "k/", CountOnly()) {
			errs = append(errs, err)
		}
		require.Len(t, errs, 2)
		for _, err := range errs {
			requireNotApplied(t, ErrInvalid, err)
		}
	})
}
