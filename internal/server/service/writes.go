package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// write handles a registered client's write. It replays a stored response if there is one, and
// otherwise admits the command and proposes it.
func (q *requestHandler) write(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) error {
	w := r.GetWrite()
	salt, err := saltOf(w.GetSalt())
	if err != nil {
		return err
	}
	progress, err := progressOf(w.GetProgress())
	if err != nil {
		return err
	}
	decoded, command, err := encodeCommand(w.GetCommand())
	if err != nil {
		return err
	}
	if q.replayStored(c, w.GetSequence(), salt, command, progress, reply) {
		return nil
	}
	recheck := q.reauthorization(c.Credentials, command)
	reply, err = q.admitExclusively(c.Credentials, &decoded, reply)
	if err != nil && !isDeniedBatch(&decoded, err) {
		return err
	}
	reply = q.consumerCalls.counting(&decoded, reply)
	p := q.proposalFor(c, &decoded)
	// Recompute the verifier, because the state that was read before the request was admitted may
	// have been stale.
	p.Client, p.Verifier, p.Size = c.ClientID, q.verifier(c), len(command)+64
	p.Request = &fsm.Request{Seq: w.GetSequence(), Progress: progress, Salt: salt, Command: command}
	p.Reply, p.Trace, p.Recheck = q.onResult(c.Credentials, reply), r.GetTrace(), recheck
	if err != nil {
		q.rejectByCancelling(responseToError(err), p, reply)
	} else {
		q.proposeIfSpace(&decoded, p, reply)
	}
	return nil
}

// replayStored replies from the applied state if the response is already stored, and reports
// whether it replied. A stored response never changes, so any node can return it without going
// through the log. The retry shows that the client is alive, so the leader also proposes a
// keepalive.
func (q *requestHandler) replayStored(c transport.Caller, seq uint64, salt, command []byte, p registry.Progress, reply func(*kvoncev1.Response)) bool {
	client, v := c.ClientID, q.verifier(c)
	view := q.replica.View()
	d, ok := view.Registry().Stored(client, v, seq, func() registry.Fingerprint {
		return fsm.FingerprintOf(salt, command)
	})
	if !ok {
		return false
	}
	q.onResult(c.Credentials, reply)(fsm.Result{Decision: d, Time: view.Time()}, nil)
	if q.replica.Leads() == nil {
		q.replica.Propose(replica.Proposal{
			Keepalive: &fsm.Keepalive{Client: client, Verifier: v, Progress: p}, Size: 64,
			Reply: func(fsm.Result, error) {},
		})
	}
	return true
}

// admitExclusively is like the admit method, but allows only one removal of a user or token to be
// in flight at a time. Two concurrent removals could each pass the lockout check by relying on
// credentials that the other removal deletes. If admitExclusively returns no error, the caller must
// call the returned reply function.
func (q *requestHandler) admitExclusively(creds access.Credentials, c *fsm.Command, reply func(*kvoncev1.Response)) (func(*kvoncev1.Response), error) {
	removes := func(c access.Change) bool { return c.Verb == access.RemoveToken || c.Verb == access.RemoveUser }
	if err := q.admit(creds, c); err != nil || !slices.ContainsFunc(c.Access, removes) {
		return reply, err
	}
	if !q.removing.CompareAndSwap(false, true) {
		return nil, fmt.Errorf("another user or token is being deleted: %w", replica.ErrBusy)
	}
	if err := q.admit(creds, c); err != nil { // check again, because another removal may have just finished
		q.removing.Store(false)
		return nil, err
	}
	return func(out *kvoncev1.Response) { q.removing.Store(false); reply(out) }, nil
}

// admit validates a command before it is proposed. It rejects a command that needs a higher feature
// level, so that older versions never see that command in the log. It also rejects a command that
// the caller is not authorized to run, or that would disconnect nodes. Only the leader has the
// current state that these checks need, so other nodes report that they are not the leader.
func (q *requestHandler) admit(creds access.Credentials, c *fsm.Command) error {
	if err := q.replica.Leads(); err != nil {
		return err
	}
	view := q.replica.View()
	if err := q.checkLevelOf(view, c); err != nil {
		return q.asRetryableDuringStartup(err)
	}
	if view.Access().Enabled {
		if err := authorize(q.replica, view, creds, needsOf(c)...); err != nil {
			return err
		}
	}
	return cmp.Or(checkLockout(view, creds, c.Access), q.checkMemberCertificates(c), q.checkTLSFlag(c))
}

// proposalFor returns a proposal with the fields that determine a command's turn and pace.
func (q *requestHandler) proposalFor(caller transport.Caller, c *fsm.Command) replica.Proposal {
	view := q.replica.View()
	return replica.Proposal{
		Caller: q.queuedAs(caller), Messages: len(c.Calls),
		Cost: fairqueue.CostOf(c, view), MayWait: fairqueue.MayWait(c), Lease: fairqueue.LeaseOf(c, view),
	}
}

// queuedAs returns the identity under which a caller takes turns in the proposer.
func (q *requestHandler) queuedAs(c transport.Caller) fairqueue.Caller {
	caller := fairqueue.Caller{Client: c.ClientID, Secret: c.Verifier, Session: c.Session, Address: c.Credentials.Address}
	view := q.replica.View()
	if u, ok := view.Access().Who(c.Credentials, view.Time()); ok {
		caller.User = u.Name
	}
	return caller
}

// rejectByCancelling replaces a registered client's write by its cancellation, and then replies with
// the given rejection. A rejection outside the log could not be final, because another attempt may be
// in flight. The cancellation returns the stored response if the write has run, and otherwise ensures
// that it never does.
func (q *requestHandler) rejectByCancelling(out *kvoncev1.Response, p replica.Proposal, reply func(*kvoncev1.Response)) {
	r, otherwise := p.Request, p.Reply
	q.replica.Propose(replica.Proposal{
		Caller: p.Caller, Client: p.Client, Verifier: p.Verifier, Size: 128,
		Request: &fsm.Request{Seq: r.Seq, Progress: r.Progress, Cancel: true, Fingerprint: fsm.FingerprintOf(r.Salt, r.Command)},
		Reply: func(result fsm.Result, err error) {
			if err != nil || result.Code != registry.Cancelled || result.Replayed {
				otherwise(result, err)
				return
			}
			out.Outcome, out.Index, out.Term, out.ClusterTimeMs = kvoncev1.Outcome_NOT_APPLIED, result.Index, result.Term, result.Time
			reply(out)
		},
	})
}

func (q *requestHandler) cancel(c transport.Caller, m *kvoncev1.Cancel, reply func(*kvoncev1.Response)) error {
	salt, err := saltOf(m.GetSalt())
	if err != nil {
		return err
	}
	progress, err := progressOf(m.GetProgress())
	if err != nil {
		return err
	}
	_, command, err := encodeCommand(m.GetCommand()) // only its fingerprint goes into the log
	if err == nil {
		err = q.admitClient(c.Credentials)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), Client: c.ClientID, Verifier: q.verifier(c), Size: 128,
		Request: &fsm.Request{Seq: m.GetSequence(), Progress: progress, Cancel: true, Fingerprint: fsm.FingerprintOf(salt, command)},
		Reply:   q.onResult(c.Credentials, reply),
	})
	return nil
}

func (q *requestHandler) unregistered(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) error {
	command, err := commandOf(r.GetUnregistered())
	if err != nil {
		return err
	}
	if command.Kind == fsm.ResetClockMark {
		return q.resetClockMark(c, command, r.GetTrace(), reply)
	}
	return q.proposeUnregistered(c, &command, r.GetTrace(), reply)
}

// proposeUnregistered proposes a command that has no registered client.
func (q *requestHandler) proposeUnregistered(
	caller transport.Caller, c *fsm.Command, trace []byte, reply func(*kvoncev1.Response),
) error {
	command, err := encodeWithinLimit(c)
	recheck := q.reauthorization(caller.Credentials, command)
	if err == nil {
		reply, err = q.admitExclusively(caller.Credentials, c, reply)
	}
	if err != nil {
		return err
	}
	reply = q.consumerCalls.counting(c, reply)
	p := q.proposalFor(caller, c)
	p.Item, p.Size = &fsm.Item{Kind: fsm.ItemUnregistered, Command: command}, len(command)+16
	p.Reply, p.Trace, p.Recheck = q.onResult(recipientOf(caller.Credentials, c), reply), trace, recheck
	q.proposeIfSpace(c, p, reply)
	return nil
}
