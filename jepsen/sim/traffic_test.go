package sim

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// finisher makes the final reads of a workload.
type finisher func(context.Context) error

// startTraffic starts the workloads of the mix.
func (r *round) startTraffic() (finish func()) {
	traffic, stop := context.WithCancel(r.t.Context())
	finishers := []finisher{r.startPool(traffic), r.startSessions(traffic), r.startTTLTrials(traffic)}
	if r.watches {
		watches := &workload.Watches{Recorder: r.recorder, Seed: r.seed, Open: r.openWriter}
		require.NoError(r.t, watches.Start(traffic))
		finishers = append(finishers, func(ctx context.Context) error { return watches.Finish(ctx, nil) })
	}
	if r.locks {
		locks := &workload.Locks{Recorder: r.recorder, Seed: r.seed, Open: r.openWriter, Dial: r.dialer()}
		require.NoError(r.t, locks.Start(traffic))
		finishers = append(finishers, locks.Finish)
	}
	if r.batches || r.journals {
		finishers = append(finishers, r.startBatches(traffic))
	}
	if r.entries {
		finishers = append(finishers, r.startEntries(traffic))
	}
	return func() {
		stop()
		ctx, cancel := context.WithTimeout(r.t.Context(), patience)
		defer cancel()
		for _, finish := range finishers {
			if err := finish(ctx); err != nil {
				r.violation("a workload could not finish: %v", err)
			}
		}
	}
}

func (r *round) startPool(traffic context.Context) finisher {
	counters := workload.Counters()
	if r.shortTTL {
		counters.Options = append(counters.Options, client.WithTTL(time.Second))
	}
	workloads := []workload.Workload{counters, workload.Registers(), workload.UnregisteredAppends(),
		oneOf(r.random, workload.Appends(), workload.OrderedAppends()), workload.Transfers()}
	var running sync.WaitGroup
	if r.copies {
		workloads = append(workloads, workload.CopyCounters(1))
		copier := r.newCopier()
		running.Go(func() { copier.Run(traffic) })
	}
	slot := 0
	open := func(ctx context.Context, pinned int, options ...client.Option) (*client.Client, error) {
		if pinned >= 0 { // With so few workers, the pool would pin them all to the first node.
			slot = (slot + 1) % len(r.slots)
			options = append(options, client.WithPinnedEndpoints(balancer), withDialer(r.dialSlot(slot)))
		}
		return r.openWriter(ctx, options...)
	}
	pool := &workload.Pool{Recorder: r.recorder, Seed: r.seed, Workers: 3, Rate: 12, Open: open,
		Nodes: len(r.slots)}
	running.Go(func() { assert.NoError(r.t, pool.Run(traffic, workloads...)) })
	return func(ctx context.Context) error { running.Wait(); return pool.Final(ctx) }
}

// startSessions runs sessions one after another. The last one runs without faults, so it must succeed.
func (r *round) startSessions(traffic context.Context) finisher {
	c := r.client(r.as(writerUser)...)
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; traffic.Err() == nil; i++ {
			if err := workload.RunSession(traffic, c, fmt.Sprintf("sessions/%d/", i)); errors.Is(err, workload.ErrWrongSession) {
				r.violation("%v", err)
			}
			workload.Sleep(traffic, 500*time.Millisecond)
		}
	})
	return func(ctx context.Context) error { running.Wait(); return workload.RunSession(ctx, c, "sessions/last/") }
}

func (r *round) newCopier() *workload.Copier {
	nodes := map[string]*grpc.ClientConn{}
	for slot := range r.slots {
		conn, err := grpc.NewClient("passthrough:///"+balancer, grpc.WithContextDialer(r.dialSlot(slot)),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(r.t, err)
		nodes[fmt.Sprint("slot", slot)] = conn
	}
	return &workload.Copier{Process: "copier", Key: workload.CopyKey(0), Recorder: r.recorder, Nodes: nodes,
		Pause: 250 * time.Millisecond}
}

func (r *round) startBatches(traffic context.Context) finisher {
	var senders []string
	if r.batches {
		senders = append(senders, workload.PlainSender, workload.RunSender, workload.HandleSender, workload.LeaseSender)
	}
	if r.journals {
		senders = append(senders, workload.JournalSender)
	}
	batches := &workload.Batches{Recorder: r.recorder, Seed: r.seed, Open: r.openWriter,
		Pause: 250 * time.Millisecond, Journal: filepath.Join(r.dir, "journal")}
	batches.Start(traffic, senders...)
	return batches.Finish
}

func (r *round) startEntries(traffic context.Context) finisher {
	r.basis.Expect.Bookings = 20
	entries := &workload.Entries{Recorder: r.recorder, Seed: r.seed, Open: r.openWriter,
		Pause: time.Second, Journal: filepath.Join(r.dir, "entries.journal")}
	entries.Start(traffic)
	return entries.Finish
}

// dialSlot returns a dialer that reaches one member, or its replacement, at any address.
func (r *round) dialSlot(slot int) workload.Dialer {
	return func(ctx context.Context, _ string) (net.Conn, error) {
		return r.dial(ctx, r.slots[slot].Load().address)
	}
}

func (r *round) dialer() workload.Dialer {
	if r.route == direct {
		return r.dial
	}
	return r.dialOnly(balancer)
}

// as returns the options of a user's client on the round's route, followed by more options.
func (r *round) as(user string, more ...client.Option) []client.Option {
	options := []client.Option{withDialer(r.dialer())}
	switch r.route {
	case balancedRoute:
		options = append(options, client.WithEndpoints(balancer))
	case pinnedRoute:
		options = append(options, client.WithPinnedEndpoints(balancer))
	}
	if r.roles {
		options = append(options, client.WithToken(tokenOf(user)))
	}
	return slices.Concat(options, more)
}

func (r *round) openWriter(ctx context.Context, options ...client.Option) (*client.Client, error) {
	return r.open(ctx, r.as(writerUser, options...)...)
}
