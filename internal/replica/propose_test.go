package replica

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
)

// stubLog accepts entries and lets the test decide when, if ever, their futures resolve.
type stubLog struct{ entries chan *stubFuture }

type stubFuture struct {
	entry *fsm.Entry
	done  chan error
	resp  any
}

func (s *stubLog) Apply(b []byte, _ time.Duration) raft.ApplyFuture {
	e, err := fsm.DecodeEntry(b)
	f := &stubFuture{entry: e, done: make(chan error, 1)}
	if err != nil {
		f.done <- err
	}
	s.entries <- f
	return f
}

func (f *stubFuture) Error() error  { return <-f.done }
func (f *stubFuture) Index() uint64 { return 0 }
func (f *stubFuture) Response() any { return f.resp }

// localWall is a wallClock that queries no other node.
type localWall struct{}

func (localWall) entryWall(context.Context) uint64 { return uint64(time.Now().UnixMilli()) }

func newTestProposer(log raftLog, g *gate) *proposer {
	config := &Config{Now: time.Now, Tuning: DefaultTuning(), Log: slog.New(slog.DiscardHandler)}
	return newProposer(log, g, &clock{local: time.Now, applied: fsm.New().Time}, localWall{}, config)
}

func startProposer(t *testing.T) (*proposer, *stubLog) {
	log := &stubLog{entries: make(chan *stubFuture, 16)}
	g := &gate{}
	g.open(1)
	p := newTestProposer(log, g)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { p.Run(ctx); close(ended) }()
	t.Cleanup(func() { cancel(); <-ended })
	return p, log
}

// propose proposes a command that has no registered client, and returns a channel that receives the
// command's error.
func propose(p *proposer, size int) chan error {
	out := make(chan error, 1)
	p.Propose(Proposal{Item: &fsm.Item{Kind: fsm.ItemUnregistered, Command: []byte("x")}, Size: size,
		Waiter: ReplyFunc(func(_ fsm.Result, err error) { out <- err })})
	return out
}

func TestG4RaftErrorsMapToProposalOutcomes(t *testing.T) {
	for _, c := range []struct {
		raft error
		want error
	}{
		{raft.ErrNotLeader, ErrNotLeader},
		{raft.ErrEnqueueTimeout, ErrBusy},
		{raft.ErrLeadershipTransferInProgress, ErrTransferring},
		{raft.ErrLeadershipLost, ErrLeadershipLost},
		{raft.ErrRaftShutdown, ErrLeadershipLost},
		{errors.New("anything else"), ErrLeadershipLost},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, log := startProposer(t)
			out := propose(p, 1)
			(<-log.entries).done <- c.raft
			require.Equal(t, c.want, <-out, c.raft.Error())
		})
	}
}

func TestG4ProposalTimesOutWhenRaftHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, log := startProposer(t)
		begin := time.Now()
		out := propose(p, 1)
		f := <-log.entries
		require.Equal(t, ErrTimeout, <-out)
		require.Equal(t, proposalTimeout, time.Since(begin))
		f.done <- nil // lets the goroutine waiting on the future exit
	})
}

func TestProposalsAreBatchedWhileEntriesAreInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, log := startProposer(t)
		first, second := propose(p, 1), propose(p, 1)
		a := <-log.entries
		synctest.Wait()
		var rest []chan error
		for range 100 {
			rest = append(rest, propose(p, 1))
		}
		synctest.Wait()
		entries := []*stubFuture{a}
		n := len(a.entry.Items)
		for n < 102 {
			for _, f := range entries {
				f.done <- raft.ErrNotLeader
			}
			f := <-log.entries
			entries = []*stubFuture{f}
			n += len(f.entry.Items)
		}
		entries[0].done <- raft.ErrNotLeader
		for _, out := range append(rest, first, second) {
			require.Equal(t, ErrNotLeader, <-out)
		}
		require.LessOrEqual(t, p.counts.entries.Load(), uint64(4), "a hundred proposals share an entry")
	})
}

func TestProposalQueueIsLimitedByBytes(t *testing.T) {
	p := newTestProposer(&stubLog{}, &gate{})
	p.gate.open(1)
	for range fairqueue.MaxBytes >> 20 {
		require.Empty(t, propose(p, 1<<20))
	}
	require.Equal(t, ErrBusy, <-propose(p, 1<<20))
}
