package service

import (
	"errors"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// responder is the replica.Waiter that turns the result of a proposal into the response to its
// request.
type responder struct {
	handler *requestHandler
	// recipient determines which results of a duplicate message the response may reveal.
	recipient access.Credentials
	reply     replyFunc
}

// Recheck implements replica.Waiter. Only a command is checked again; see commandWaiter.
func (*responder) Recheck() error { return nil }

// Reply implements replica.Waiter.
func (r *responder) Reply(result fsm.Result, err error) {
	if err != nil {
		r.reply(r.handler.rejection(err))
		return
	}
	r.reply(r.handler.responseFor(r.recipient, &result))
}

// commandWaiter is the responder for a proposal that runs a command.
type commandWaiter struct {
	responder
	admitted admission
}

// Recheck implements replica.Waiter.
func (w *commandWaiter) Recheck() error { return w.handler.reauthorize(&w.admitted) }

// responseFor converts a result of the state machine to a response, and counts it.
func (h *requestHandler) responseFor(recipient access.Credentials, result *fsm.Result) *kvoncev1.Response {
	if result.Replayed {
		h.replayed.Add(1)
	}
	if result.IsBatch() {
		return h.respondToBatch(recipient, result)
	}
	response := new(kvoncev1.Response)
	h.respondInto(response, recipient, result)
	return response
}

// respondInto converts the result of one command, or of one message in a batch, and counts it. It
// overwrites response, so that the messages of a batch can use the same memory.
func (h *requestHandler) respondInto(response *kvoncev1.Response, recipient access.Credentials, result *fsm.Result) {
	responseInto(response, result)
	if response.Paused && h.replica.View().Inbox().AllPaused() {
		response.Message = allPausedMessage
	}
	inboxResult := response.GetCommand().GetInbox() // nil unless the command is an inbox call
	h.addClusterLimits(inboxResult)
	if result.Replayed || isDuplicate(inboxResult.GetStatus()) {
		h.duplicates.Add(1)
	} else {
		h.countQuotaRejection(result, response.Code)
	}
	h.withholdOps(recipient, result, response.GetCommand())
	h.delivered.count(response, result.Time)
}

// rejection builds the response for a request that failed without a result from the state machine.
// It adds a leader hint if the outcome is REFUSED.
func (h *requestHandler) rejection(err error) *kvoncev1.Response {
	leader := h.replica.Leader()
	if leader == nil && errors.Is(err, replica.ErrNotLeader) {
		err = replica.ErrNotReady // There is no leader to redirect the client to.
	}
	response := responseToError(err)
	if response.Outcome == kvoncev1.Outcome_REFUSED {
		response.Leader = leader
	}
	if view := h.replica.View(); view.Initialized() {
		response.ClusterTimeMs = view.Time()
	}
	return response
}
