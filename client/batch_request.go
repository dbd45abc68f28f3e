package client

import (
	"context"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxBatchBytes keeps a batch to the size of a frame. Larger batches would save little more.
const maxBatchBytes = engine.FrameBytes

// batchSize measures a batch while it is filled.
type batchSize struct{ messages, bytes int }

// add counts a message if it fits, and reports whether it does. The first message always fits.
func (s *batchSize) add(consumer string, m *kvoncev1.BatchMessage) bool {
	bytes := s.bytes + len(consumer) + m.SizeVT() // the log repeats the name for each message
	if s.messages == inboxlimits.BatchMessages || (s.messages > 0 && bytes > maxBatchBytes) {
		return false
	}
	s.messages, s.bytes = s.messages+1, bytes
	return true
}

// newBatch returns the command for a batch. Despite its name, a ProcessBatch can also hold Begin or
// Complete calls.
func (c *Consumer) newBatch(op string, messages []*kvoncev1.BatchMessage) engine.Command {
	return c.commandOf(op+" batch", &kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{
		ProcessBatch: &kvoncev1.ProcessBatch{Consumer: []byte(c.name), Messages: messages}}})
}

// submitSingly sends a message outside of a batch. The lost request may be nil.
func (c *Consumer) submitSingly(
	ctx context.Context, op string, m *kvoncev1.BatchMessage, lost *engine.LostRequest,
) (inboxResponse, *Error) {
	return c.submit(ctx, c.newCommand(op, m.GetMessageKey(), m.Call(nil)), lost)
}

// ran reports whether a batch has a result for its message i. Otherwise the message must be resent.
func (r *inboxResponse) ran(i int) bool {
	batch := r.Response.GetBatch()
	return i < len(batch) && batch[i].GetCode() != kvoncev1.Code_NOT_RUN
}

// part returns the result of a batch's message that ran, as Consumer.submit does for a single call.
func (r *inboxResponse) part(op string, i int) (inboxResponse, *Error) {
	one := *r
	one.Response = r.Response.GetBatch()[i].Single(r.Response)
	if one.Response.GetCode() == kvoncev1.Code_OK {
		return one, nil
	}
	outcome := Unknown
	if r.Lost == nil && one.Response.GetOutcome() == kvoncev1.Outcome_NOT_APPLIED {
		outcome = NotApplied
	}
	return inboxResponse{}, convert.Error(op, r.Node, one.Response, outcome)
}
