package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// cancel handles a client's request to make the outcome of one of its writes final.
func (h *requestHandler) cancel(caller transport.Caller, m *kvoncev1.Cancel, reply replyFunc) error {
	write, _, err := requestOf(m)
	if err != nil {
		return err
	}
	if err := h.admitClient(caller.Credentials); err != nil {
		return err
	}
	h.replica.Propose(replica.Proposal{
		Caller:   h.queuedAs(caller),
		Client:   caller.ClientID,
		Verifier: h.verifier(caller),
		Request:  cancellationOf(&write),
		Size:     cancellationBytes,
		Waiter:   &responder{h, caller.Credentials, reply},
	})
	return nil
}

// cancellationOf returns the request that cancels a write. Only the fingerprint of the write's
// command goes into the log.
func cancellationOf(write *fsm.Request) *fsm.Request {
	return &fsm.Request{
		Seq:         write.Seq,
		Progress:    write.Progress,
		Cancel:      true,
		Fingerprint: fsm.FingerprintOf(write.Salt, write.Command),
	}
}

// rejectByCancelling proposes the cancellation of a registered client's write instead of the write,
// and then replies with the given rejection. A rejection outside the log could not be final,
// because another attempt may be in flight. The cancellation returns the stored response if the
// write has run, and otherwise ensures that it never does.
func (h *requestHandler) rejectByCancelling(rejection *kvoncev1.Response, write replica.Proposal, reply replyFunc) {
	h.replica.Propose(replica.Proposal{
		Caller:   write.Caller,
		Client:   write.Client,
		Verifier: write.Verifier,
		Request:  cancellationOf(write.Request),
		Size:     cancellationBytes,
		Waiter:   &rejectionWaiter{rejection: rejection, reply: reply, write: write.Waiter},
	})
}

// rejectionWaiter waits for the cancellation that makes the rejection of a write final.
type rejectionWaiter struct {
	rejection *kvoncev1.Response
	reply     replyFunc // sends the rejection
	// write is the waiter of the rejected write. It gets any result other than a new cancellation,
	// such as the response that an earlier attempt has stored.
	write replica.Waiter
}

// Recheck implements replica.Waiter. A cancellation needs no permission.
func (*rejectionWaiter) Recheck() error { return nil }

// Reply implements replica.Waiter.
func (w *rejectionWaiter) Reply(result fsm.Result, err error) {
	cancelledNow := err == nil && result.Code == registry.Cancelled && !result.Replayed
	if !cancelledNow {
		w.write.Reply(result, err)
		return
	}
	w.rejection.Outcome = kvoncev1.Outcome_NOT_APPLIED
	w.rejection.Index = result.Index
	w.rejection.Term = result.Term
	w.rejection.ClusterTimeMs = result.Time
	w.reply(w.rejection)
}
