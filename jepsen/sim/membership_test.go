package sim

import (
	"context"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/workload"
)

// replaceMember replaces a running or a dead node.
func (r *round) replaceMember() {
	old, added := oneOf(r.random, r.members()...), r.newMember()
	dead := oneOf(r.random, true, false)
	if dead {
		r.kill(old)
	}
	r.start(added)
	r.replace(old, added, 0)
	if !dead {
		r.await("the removed node to exit", func() bool { return len(old.process.Load().ended) > 0 })
	}
	time.Sleep(2 * time.Second)
}

// prepareReplacement returns a function that replaces a member slowly, so that its steps meet the faults.
func (r *round) prepareReplacement() func() {
	old, added, pause := oneOf(r.random, r.members()...), r.newMember(), upTo(r.random, 4*time.Second)
	r.start(added)
	return func() { r.replace(old, added, pause) }
}

// replace adds a running node, promotes it and removes another, with a pause before each step.
func (r *round) replace(old, added *member, pause time.Duration) {
	time.Sleep(pause)
	r.administer(func(ctx context.Context) error { return r.admin.AddMember(ctx, added.id, added.config.ListenRaft) })
	time.Sleep(pause)
	r.administer(func(ctx context.Context) error { return r.admin.PromoteMember(ctx, added.id) })
	time.Sleep(pause)
	old.removed.Store(true)
	r.slots[slices.Index(r.members(), old)].Store(added)
	r.administer(func(ctx context.Context) error { return r.admin.RemoveMember(ctx, old.id) })
}

// administer repeats a membership change until it succeeds, as an operator would.
func (r *round) administer(change func(context.Context) error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*patience)
	defer cancel()
	for err := change(ctx); err != nil; err = change(ctx) {
		workload.Sleep(ctx, 200*time.Millisecond)
		require.NoError(r.t, ctx.Err(), "the membership change failed: %v", err)
	}
}
