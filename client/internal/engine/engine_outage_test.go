package engine_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestBacklogWaitsInTheClientDuringALongOutage(t *testing.T) {
	const backlog = 100
	for _, code := range []kvoncev1.Code{kvoncev1.Code_NOT_READY, kvoncev1.Code_NOT_LEADER} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			c := f.open()
			require.NoError(t, put(testCtx(t), c, "k"))
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(code) })
			var calls sync.WaitGroup
			for range backlog {
				calls.Go(func() { assert.NoError(t, put(t.Context(), c, "k")) })
			}
			attempts := func() int { return len(f.Requests(func(r *kvoncev1.Request) bool { return r.GetWrite() != nil })) }
			time.Sleep(2 * time.Second)
			before := attempts()
			limited, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			assert.ErrorIs(t, put(limited, c, "late"), ErrUnavailable)
			assert.Less(t, attempts()-before, 30, code)

			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Serve })
			recovered := time.Now()
			calls.Wait()
			require.Less(t, time.Since(recovered), 3*time.Second, code)
		})
	}
}
