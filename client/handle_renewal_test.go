package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// slowSupervisor delays a handler after its grant has arrived.
type slowSupervisor struct {
	consume.Supervisor
	delay time.Duration
}

func (slowSupervisor) Interrupts() []context.Context { return nil }
func (slowSupervisor) Alone() bool                   { return false }

func (s slowSupervisor) Admit(consume.History) error {
	<-time.After(s.delay)
	return nil
}

func TestRenewalIsScheduledFromTheRemainingLease(t *testing.T) {
	const lease = 2 * time.Second
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			granted := fake.Granted(0, uint64(lease.Milliseconds()))
			switch call := r.GetWrite().GetCommand().GetInbox(); {
			case call == nil:
				return fake.Action{Apply: true}
			case call.GetComplete() != nil:
				granted.Response.GetCommand().GetInbox().Status = kvoncev1.InboxResult_PROCESSED
			}
			return granted
		})
		store := f.open().Consumer("c", WithLease(lease)).newRunWorker().store(func(ctx context.Context, _ *Work) ([]byte, error) {
			require.NoError(t, sourcetest.Work(ctx, 2*lease))
			return nil, nil
		})
		attempt := store.NewTask(payment, slowSupervisor{delay: lease * 3 / 4})
		require.NoError(t, attempt(t.Context()).Err)
	})
}
