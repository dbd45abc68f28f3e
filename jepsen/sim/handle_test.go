package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// handleOutage is long enough for cancelled calls of Handle to give up, but not for the others.
const handleOutage = 7 * time.Second

func TestConcurrentHandleBalancesItsLedger(t *testing.T) {
	simulate(t, func(w *world) { newRound(w, mix{route: direct, roles: true}).runHandlers() })
}

func (r *round) runHandlers() {
	r.setUpAccess()
	batches := &workload.Batches{Recorder: r.recorder, Open: r.openWriter, Pause: 500 * time.Millisecond}
	batches.Start(r.t.Context(), workload.HandleSender)
	r.disturbHandlersUntil("UNAVAILABLE", func() {
		for _, m := range r.members() {
			r.kill(m)
		}
		time.Sleep(handleOutage)
	})
	r.disturbHandlersUntil("UNANSWERED", func() {
		r.holdResponses()
		time.Sleep(handleOutage)
		r.kill(r.leader())
	})
	r.disturbHandlersUntil("INBOX_FULL", func() {
		for _, records := range []uint64{1, 1_000_000} {
			_, err := r.admin.SetSettings(r.t.Context(), map[string]uint64{"inbox_records": records})
			require.NoError(r.t, err)
			time.Sleep(2 * time.Second)
		}
	})
	r.checkBatches(batches)
}

func TestBatchedGrantsSurviveLostResponsesAndRestarts(t *testing.T) {
	simulate(t, func(w *world) {
		r := newRound(w, mix{route: direct, roles: true})
		r.setUpAccess()
		batches := &workload.Batches{Recorder: r.recorder, Open: r.openWriter, Pause: 500 * time.Millisecond}
		batches.Start(r.t.Context(), workload.LeaseSender)
		r.awaitOperation(history.Operation.SharedBatch)
		r.holdResponses()
		time.Sleep(handleOutage) // This outlasts the leases whose grants are held back.
		for _, m := range r.members() {
			r.kill(m)
		}
		r.repair()
		r.awaitOperation(history.Operation.SharedBatch)
		r.checkBatches(batches)
	})
}

func (r *round) checkBatches(batches *workload.Batches) {
	require.NoError(r.t, batches.Finish(r.t.Context()))
	ops, _ := r.recorder.History()
	for _, v := range check.Batches(ops, check.Expect{}).Violations {
		r.t.Errorf("violation: %v", v)
	}
}

// disturbHandlersUntil repeats a fault until a call fails with the code while another one succeeds.
func (r *round) disturbHandlersUntil(code string, fault func()) {
	since := r.recorder.Now()
	r.await("a call to fail with "+code, func() bool {
		r.awaitOperation(history.Operation.SharedBatch) // A failed batch suspends batches for a while.
		fault()
		r.repair()
		r.awaitOperation(func(op history.Operation) bool { return op.Outcome == history.Applied })
		ops, _ := r.recorder.History()
		return slices.ContainsFunc(ops, func(op history.Operation) bool { return op.Start > since && op.PartlyFailed(code) })
	})
}

func (r *round) awaitOperation(matches func(history.Operation) bool) {
	since := r.recorder.Now()
	r.await("an operation", func() bool {
		ops, _ := r.recorder.History()
		return slices.ContainsFunc(ops, func(op history.Operation) bool { return op.Start > since && matches(op) })
	})
}
