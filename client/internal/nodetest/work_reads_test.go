package nodetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// auditing returns a handler that fails unless the accounts "a" and "b" hold "xx" together. It calls
// between after its first read, and afterwards after its second.
func auditing(between, afterwards func(), failure error) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		a, errA := w.Get(ctx, "a")
		between()
		b, errB := w.Get(ctx, "b")
		afterwards()
		for _, err := range []error{errA, errB} {
			if err != nil && !errors.Is(err, ErrNotFound) {
				return nil, err
			}
		}
		if string(a.Value)+string(b.Value) != "xx" {
			return nil, failure
		}
		return nil, nil
	}
}

func (f *inboxFixture) commit(ops ...Op) {
	_, err := f.Txn().Then(ops...).Commit(f.t.Context())
	require.NoError(f.t, err)
}

// onFirstRun returns a callback that counts the runs of a handler, and acts in the first.
func onFirstRun(runs *int, act func()) func() {
	return func() {
		if *runs++; *runs == 1 {
			act()
		}
	}
}

func doNothing() {}

func TestFailureAfterTornReadsRunsTheHandlerAgain(t *testing.T) {
	transfers := map[string]struct{ before, during []Op }{
		"values change": {
			[]Op{OpPut("a", []byte("x")), OpPut("b", []byte("x"))},
			[]Op{OpPut("a", []byte("xx")), OpPut("b", nil)}},
		"a key moves": {
			[]Op{OpDelete("a"), OpPut("b", []byte("xx"))},
			[]Op{OpPut("a", []byte("xx")), OpDelete("b")}},
	}
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			c := f.Consumer(mode, append(options, WithMaxAttempts(1))...)
			for name, transfer := range transfers {
				for i, failure := range []error{NotSent(errInjected), GiveUp(NotSent(errInjected))} {
					f.commit(transfer.before...)
					runs, m := 0, Message{Key: fmt.Sprint(name, i)}
					h := auditing(onFirstRun(&runs, func() { f.commit(transfer.during...) }), doNothing, failure)
					require.NoError(t, handleOnce(t.Context(), c, m, h).err, "%s, %s", mode, name)
					require.Equal(t, 2, runs)
					record, err := f.Inbox().Message(t.Context(), mode, m.Key)
					require.NoError(t, err)
					require.Zero(t, record.Failures)
				}
			}
		}
	})
}

func TestBadMessageThatReadsABusyKeyIsRejected(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.commit(OpPut("a", nil), OpPut("b", nil))
		change := func(key string) func() { return func() { f.store(key, "") } }
		for name, h := range map[string]Handler{
			"the first changes after both reads": auditing(doNothing, change("a"), GiveUp(errInjected)),
			"the last changes all the time":      auditing(change("b"), change("b"), GiveUp(errInjected)),
		} {
			out := handleOnce(within(t, time.Minute), f.Consumer(name), payment, h)
			require.ErrorIs(t, out.dead, errInjected, name)
		}
	})
}

func TestTornReadsDoNotRepeatAnAttemptThatMayHaveActed(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for name, x := range map[string]struct {
			mode    string
			failure error
		}{
			"timeout":     {"plain", context.DeadlineExceeded},
			"retry later": {"plain", RetryLater(errBankDown)},
			"maybe sent":  {"external", errBankDown},
		} {
			runs := 0
			tear := onFirstRun(&runs, func() { f.commit(OpPut("a", nil), OpPut("b", nil)) })
			out := handleOnce(t.Context(), f.Consumer(name, allModes[x.mode]...), payment, auditing(tear, doNothing, x.failure))
			require.ErrorIs(t, out.err, x.failure, name)
			require.Equal(t, 1, runs, name)
		}
	})
}

func TestFailureIsNotCountedIfTheRecheckFindsAnOutage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, cancel := context.WithCancel(t.Context())
		tear := func() { f.commit(OpPut("a", nil), OpPut("b", nil)) }
		outage := func() {
			f.stopServing()
			time.AfterFunc(time.Second, func() { cancel(); f.serve() })
		}
		c := f.Consumer("c")
		out := handleOnce(ctx, c, payment, auditing(tear, outage, GiveUp(errInjected)))
		require.NoError(t, out.dead)
		require.Positive(t, out.delay)
		require.Zero(t, f.record(c).Failures)
	})
}
