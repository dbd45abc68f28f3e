package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The approximate number of bytes that each kind of proposal adds to a log entry, not counting its
// command.
const (
	writeOverhead        = 64
	unregisteredOverhead = 16
	cancellationBytes    = 128
	keepaliveBytes       = 64
	registrationBytes    = 128
	closeBytes           = 64
)

// write handles a registered client's write. It replays a stored response if there is one, and
// otherwise admits the command and proposes it. The result then arrives at [responder.Reply].
func (h *requestHandler) write(caller transport.Caller, r *kvoncev1.Request, reply replyFunc) error {
	request, command, err := requestOf(r.GetWrite())
	if err != nil {
		return err
	}
	if h.replayStored(caller, &request, reply) {
		return nil
	}

	admitted := h.newAdmission(caller.Credentials, request.Command)
	reply, admitErr := h.admitCommand(caller.Credentials, &command, reply)
	mustCancel := admitErr != nil && isDeniedBatch(&command, admitErr)
	if admitErr != nil && !mustCancel {
		return admitErr
	}
	reply = h.consumerCalls.counting(&command, reply)

	proposal := h.proposalFor(caller, &command)
	proposal.Client = caller.ClientID
	// The verifier that replayStored used may come from a stale state, so derive it again.
	proposal.Verifier = h.verifier(caller)
	proposal.Request = new(request)
	proposal.Size = len(request.Command) + writeOverhead
	proposal.Trace = r.GetTrace()
	proposal.Waiter = &commandWaiter{responder{h, caller.Credentials, reply}, admitted}
	if mustCancel {
		h.rejectByCancelling(responseToError(admitErr), proposal, reply)
	} else {
		h.proposeIfSpace(&command, proposal, reply)
	}
	return nil
}

// proposeIfSpace proposes a command unless it adds data while the disks are full, or too few
// voters have their files. A rejection goes to the reply function instead of the proposal's waiter.
func (h *requestHandler) proposeIfSpace(command *fsm.Command, proposal replica.Proposal, reply replyFunc) {
	diskFull := h.disks.ClusterFull()
	filesLost := h.disks.ClusterFilesLost()
	switch {
	case filesLost != nil && !continuesWithoutFiles(command):
		reply(h.rejection(filesLost))
	case diskFull != nil && addsData(command):
		h.handleGrowthOnFullDisk(diskFull, command, proposal, reply)
	default:
		h.replica.Propose(proposal)
	}
}

// wireRequest is a message that identifies a registered client's request: a Write or a Cancel.
type wireRequest interface {
	GetSequence() uint64
	GetSalt() []byte
	GetProgress() *kvoncev1.Progress
	GetCommand() *kvoncev1.Command
}

// requestOf validates a request, and converts it to its form in the log. That form holds the
// encoded command, so requestOf also returns the decoded one.
func requestOf(m wireRequest) (fsm.Request, fsm.Command, error) {
	salt, err := saltOf(m.GetSalt())
	if err != nil {
		return fsm.Request{}, fsm.Command{}, err
	}
	progress, err := progressOf(m.GetProgress())
	if err != nil {
		return fsm.Request{}, fsm.Command{}, err
	}
	command, encoded, err := encodeCommand(m.GetCommand())
	if err != nil {
		return fsm.Request{}, fsm.Command{}, err
	}
	return fsm.Request{Seq: m.GetSequence(), Progress: progress, Salt: salt, Command: encoded}, command, nil
}

// replayStored replies from the applied state if the response is already stored, and reports
// whether it replied. A stored response never changes, so any node can return it without going
// through the log.
func (h *requestHandler) replayStored(caller transport.Caller, request *fsm.Request, reply replyFunc) bool {
	verifier := h.verifier(caller)
	// Most requests are new, so the hash is computed only if their sequence number has a response.
	fingerprint := func() registry.Fingerprint { return fsm.FingerprintOf(request.Salt, request.Command) }
	view := h.replica.View()
	decision, isStored := view.Registry().Stored(caller.ClientID, verifier, request.Seq, fingerprint)
	if !isStored {
		return false
	}
	reply(h.responseFor(caller.Credentials, &fsm.Result{Decision: decision, Time: view.Time()}))

	// The retry shows that the client is alive, but only a log entry can record that.
	if isLeader := h.replica.Leads() == nil; isLeader {
		h.replica.Propose(replica.Proposal{
			Keepalive: &fsm.Keepalive{Client: caller.ClientID, Verifier: verifier, Progress: request.Progress},
			Size:      keepaliveBytes,
			Waiter:    replica.IgnoreResult{},
		})
	}
	return true
}

// unregistered handles a write that belongs to no client, so the registry does not deduplicate it.
func (h *requestHandler) unregistered(caller transport.Caller, r *kvoncev1.Request, reply replyFunc) error {
	command, err := commandOf(r.GetUnregistered())
	if err != nil {
		return err
	}
	if command.Kind == fsm.ResetClockMark {
		return h.resetClockMark(caller, command, r.GetTrace(), reply)
	}
	return h.proposeUnregistered(caller, &command, r.GetTrace(), reply)
}

// proposeUnregistered admits and proposes a command that has no registered client.
func (h *requestHandler) proposeUnregistered(
	caller transport.Caller, command *fsm.Command, trace []byte, reply replyFunc,
) error {
	encoded, err := encodeWithinLimit(command)
	if err != nil {
		return err
	}
	admitted := h.newAdmission(caller.Credentials, encoded)
	reply, err = h.admitCommand(caller.Credentials, command, reply)
	if err != nil {
		return err
	}
	reply = h.consumerCalls.counting(command, reply)

	proposal := h.proposalFor(caller, command)
	proposal.Item = &fsm.Item{Kind: fsm.ItemUnregistered, Command: encoded}
	proposal.Size = len(encoded) + unregisteredOverhead
	proposal.Trace = trace
	proposal.Waiter = &commandWaiter{responder{h, recipientOf(caller.Credentials, command), reply}, admitted}
	h.proposeIfSpace(command, proposal, reply)
	return nil
}

// proposalFor returns a proposal with the fields that determine a command's turn and pace.
func (h *requestHandler) proposalFor(caller transport.Caller, command *fsm.Command) replica.Proposal {
	view := h.replica.View()
	return replica.Proposal{
		Caller:   h.queuedAs(caller),
		Messages: len(command.Calls),
		Cost:     fairqueue.CostOf(command, view),
		MayWait:  fairqueue.MayWait(command),
		Lease:    fairqueue.LeaseOf(command, view),
	}
}

// queuedAs returns the identity under which a caller takes turns in the proposer.
func (h *requestHandler) queuedAs(caller transport.Caller) fairqueue.Caller {
	queued := fairqueue.Caller{
		Client:  caller.ClientID,
		Secret:  caller.Verifier,
		Session: caller.Session,
		Address: caller.Credentials.Address,
	}
	view := h.replica.View()
	if user, ok := view.Access().UserOf(caller.Credentials, view.Time()); ok {
		queued.User = user.Name
	}
	return queued
}
