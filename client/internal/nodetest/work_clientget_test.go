package nodetest

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// afterClientGet returns a handler that reads a key through a client, and passes its value to write.
func afterClientGet(c *Client, key string, write func(ctx context.Context, w *Work, value []byte)) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		r, err := c.Get(ctx, key)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		write(ctx, w, r.Value)
		return nil, nil
	}
}

func TestClientGetInAHandlerLosesNoUpdate(t *testing.T) {
	const messages = 12
	for mode, options := range unleasedModes {
		for _, readsThroughAnother := range []bool{false, true} {
			withInbox(t, func(t *testing.T, f *inboxFixture) {
				reader := f.Client
				if readsThroughAnother { // Without a lease, the consumer's client has not connected yet.
					reader = f.connect()
					defer testclient.DriverOf(reader).Stop()
				}
				c := f.Consumer("c", append(options, WithMaxAttempts(1))...)
				h := afterClientGet(reader, "k", func(_ context.Context, w *Work, value []byte) {
					time.Sleep(time.Millisecond)
					w.Txn.Then(OpPut("k", append(value, 'x')))
				})
				var workers sync.WaitGroup
				for i := range messages {
					workers.Go(func() { assert.NoError(t, handleOnce(t.Context(), c, Message{Key: strconv.Itoa(i)}, h).err) })
				}
				workers.Wait()
				require.Equal(t, strings.Repeat("x", messages), f.value("k"), mode)
				require.NotContains(t, f.log.String(), "Client.Get")
			})
		}
	}
}

func TestClientGetIsGuardedOnlyIfARerunIsHarmless(t *testing.T) {
	put := OpPut("k", []byte("1"))
	for name, x := range map[string]struct {
		mode           string
		op             Op
		writesDirectly bool
		runs, warnings int
	}{
		"put":                  {mode: "plain", op: put, runs: 2},
		"delete":               {mode: "plain", op: OpDelete("k"), runs: 2},
		"increment":            {mode: "plain", op: OpIncrement("k", -1), runs: 1},
		"append":               {mode: "plain", op: OpAppend("k", []byte("1")), runs: 1},
		"another key":          {mode: "plain", op: OpPut("other", nil), runs: 1},
		"own write to the key": {mode: "plain", op: put, writesDirectly: true, runs: 1, warnings: 1},
		"own lease":            {mode: "lease", op: put, runs: 1, warnings: 1},
		"own lease and delete": {mode: "lease", op: OpDelete("k"), runs: 1},
		"external":             {mode: "no window", op: put, runs: 1, warnings: 1},
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			f.store("k", "1")
			runs := 0
			rival := onFirstRun(&runs, func() { f.store("k", "2") })
			h := afterClientGet(f.Client, "k", func(ctx context.Context, w *Work, _ []byte) {
				rival()
				if x.writesDirectly {
					_, err := f.Put(ctx, "k", []byte("running"))
					assert.NoError(t, err)
				}
				w.Txn.Then(x.op)
			})
			c := f.Consumer("c", allModes[x.mode]...)
			require.NoError(t, handleOnce(within(t, time.Minute), c, payment, h).err, name)
			require.Equal(t, x.runs, runs, name)
			require.NoError(t, handleOnce(within(t, time.Minute), c, Message{Key: "next"}, h).err, name)
			require.Equal(t, x.warnings, strings.Count(f.log.String(), "read with Client.Get"), name)
		})
	}
}

func TestHandlerMayPollAKeyAndThenWriteIt(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		runs := 0
		h := afterClientGet(f.Client, "k", func(ctx context.Context, w *Work, _ []byte) {
			runs++
			f.store("k", "ready")
			_, err := f.Get(ctx, "k")
			assert.NoError(t, err)
			w.Txn.Then(OpPut("k", []byte("taken")))
		})
		require.NoError(t, handleOnce(within(t, time.Minute), f.Consumer("c"), payment, h).err)
		require.Equal(t, 1, runs)
	})
}

func TestHandlerMayCopyAKeyFromAnotherCluster(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		origin := newFakeCluster(t, 1).open()
		_, err := origin.Put(t.Context(), "k", []byte("copied"))
		require.NoError(t, err)
		f.store("other", "")
		f.store("k", "old")
		h := afterClientGet(origin, "k", func(_ context.Context, w *Work, value []byte) { w.Txn.Then(OpPut("k", value)) })
		require.NoError(t, handleOnce(within(t, time.Minute), f.Consumer("c"), payment, h).err)
		require.NotEqual(t, "old", f.value("k"))
	})
}

func TestHandlerThatAlwaysLosesItsRaceIsReported(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		h := afterClientGet(f.Client, "k", func(_ context.Context, w *Work, _ []byte) {
			f.store("k", "running") // This write does not use the handler's context.
			w.Txn.Then(OpPut("k", []byte("done")))
		})
		require.ErrorIs(t, handleOnce(within(t, time.Minute), f.Consumer("c"), payment, h).err, context.DeadlineExceeded)
		require.Equal(t, 1, strings.Count(f.log.String(), "keeps running again"))
	})
}
