package history

import (
	"context"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
)

// forgetfulStore returns one empty listing, after the given number of correct ones.
type forgetfulStore struct {
	objectstore.Store
	correct int
}

func (s *forgetfulStore) List(ctx context.Context, prefix, after string) iter.Seq2[objectstore.Object, error] {
	if s.correct--; s.correct == -1 {
		prefix = "nothing/"
	}
	return s.Store.List(ctx, prefix, after)
}

func TestPruneKeepsLivePartsAfterAnEmptyListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storetest.NewMemory()
		h := New(store, cluster, nil)
		part, err := h.PutPart(t.Context(), Part{}, strings.NewReader("messages"))
		require.NoError(t, err)
		time.Sleep(UnlistedPartLife + day)
		_, err = h.PutBaseFor(t.Context(), "", fsm.New(), time.Now(), strings.NewReader("a base"), part)
		require.NoError(t, err)
		for correct := range 10 {
			_, _ = New(&forgetfulStore{store, correct}, cluster, nil).Prune(t.Context(), time.Now(), day) // may fail
			require.NoError(t, h.CheckPart(t.Context(), part), "listing %d was empty", correct+1)
		}
	})
}

func TestPartsOfAFailedFirstBaseAreDiscarded(t *testing.T) {
	store := storetest.NewMemory()
	h := New(store, cluster, nil)
	part, err := h.PutPart(t.Context(), Part{Index: 1}, strings.NewReader("messages"))
	require.NoError(t, err)
	require.NoError(t, h.DiscardParts(t.Context(), []Part{part}))
	require.Empty(t, store.Objects())
}
