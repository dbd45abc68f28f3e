package transport

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// fieldOverhead is the maximum number of bytes that the protobuf key and length prefix add to
	// one response in a frame.
	fieldOverhead = 16
	// Responses of up to smallResponseBytes, such as rejections and most write responses, may
	// exceed the backlog limit by smallResponseReserve bytes.
	smallResponseBytes   = 256
	smallResponseReserve = 8 << 20

	backlogFull = "the response buffer of this connection or user is full; read pending responses first"
)

var errOverflow = status.Error(codes.ResourceExhausted, "response buffer limit exceeded: the client reads responses too slowly")

// sizedResponse is a response and its size in a frame, in bytes.
type sizedResponse struct {
	response *kvoncev1.Response
	size     int
}

// sizeResponse sets a response's tag and computes its size. A response that is too large for a
// message is replaced by a response that omits the result.
func (l *limits) sizeResponse(tag uint64, r *kvoncev1.Response) sizedResponse {
	r.Tag = tag
	size := r.SizeVT() + fieldOverhead
	if size > l.responseBytes {
		r = withoutResult(r, l.responseBytes)
		size = r.SizeVT() + fieldOverhead
	}
	return sizedResponse{response: r, size: size}
}

// charge estimates the memory that the response uses, in bytes.
func (r sizedResponse) charge() int {
	read := r.response.GetRead()
	parts := len(read.GetKvs()) + len(read.GetInbox().GetMessages()) + len(read.GetInbox().GetDeadLetters()) + len(read.GetInbox().GetConsumers())
	parts += partsOf(r.response.GetCommand()) + 2*len(read.GetInbox().GetExport().GetItems()) // an item has many fields
	c := read.GetClient()
	parts += len(read.GetLocks()) + len(c.GetLocks()) + len(c.GetEphemeralKeys()) + len(c.GetResponses()) + len(c.GetVerdicts())
	for _, one := range r.response.GetBatch() {
		parts += 3 + partsOf(one.GetCommand()) // a BatchResponse, its CommandResult and its InboxResult
	}
	// The number of parts is capped, so that any single response fits in the backlog.
	return r.size + responseOverhead + min(parts, maxParts)*partBytes
}

// partsOf returns the number of nested messages in a command's result.
func partsOf(c *kvoncev1.CommandResult) (parts int) {
	for _, op := range c.GetOps() {
		parts += 1 + len(op.GetKvs())
	}
	return parts
}

// needsNodeBudget reports whether the response is queued only if the node's budget admits it. The
// result of a write cannot be produced again, so other clients must not be able to displace it.
func (r sizedResponse) needsNodeBudget() bool {
	return r.size > smallResponseBytes && r.response.GetRead() != nil
}

// backlog counts the bytes of responses that are waiting to be encoded, across all sessions and
// calls of a connection. Memory for responses cannot be reserved in advance, because a response's
// size is unknown until it is produced, and the producer must not block.
type backlog struct{ bytes atomic.Int64 }

// add counts a response's memory against the backlog, and against the given account if it needs the
// node's budget. A read response that does not fit is replaced with a BUSY rejection, and any other
// response causes errOverflow.
func (b *backlog) add(r sizedResponse, l *limits, node budget.Account) (sizedResponse, error) {
	limit := l.heldBytes
	if r.size <= smallResponseBytes {
		limit += smallResponseReserve
	}
	switch {
	case b.admit(r.charge(), limit, node, r.needsNodeBudget()):
		return r, nil
	case r.response.GetRead() == nil:
		return sizedResponse{}, errOverflow
	}
	return b.add(l.sizeResponse(r.response.GetTag(), reject(kvoncev1.Code_BUSY, backlogFull)), l, node)
}

// admit takes a charge from the backlog, and optionally from the account. It reports whether the
// charge fits.
func (b *backlog) admit(charge, limit int, node budget.Account, fromNode bool) bool {
	switch {
	case !b.take(int64(charge), int64(limit)):
		node.Reject()
		return false
	case fromNode && !node.Take(int64(charge)):
		b.release(charge)
		return false
	}
	return true
}

func (b *backlog) take(charge, limit int64) bool {
	for held := b.bytes.Load(); held+charge <= limit; held = b.bytes.Load() {
		if b.bytes.CompareAndSwap(held, held+charge) {
			return true
		}
	}
	return false
}

// release subtracts a response's estimated memory from the backlog.
func (b *backlog) release(charge int) { b.bytes.Add(-int64(charge)) }

// releaseAfter subtracts a response's estimated memory from the backlog and the account when the
// call ends, which is right after the response is encoded.
func (b *backlog) releaseAfter(call context.Context, charge int, node budget.Account) {
	context.AfterFunc(call, func() {
		b.release(charge)
		node.Give(int64(charge))
	})
}
