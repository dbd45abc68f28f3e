package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/registry"
)

const (
	// batchMarker is the first byte of the response to a batch. No Failure has this value.
	batchMarker = 0xfe
	// maxBatchResponse bounds what a client must download before it can acknowledge any message.
	maxBatchResponse = 256 * kib
	// maxBatchValueBytes ends a batch whose small calls read or rewrite large values, as appends
	// do. It could otherwise delay all other writes and keepalives for seconds.
	maxBatchValueBytes = 8 * mib
	// callNotRun is the encoding of an empty response, which means that the call did not run.
	callNotRun = 0
)

func isBatch(command []byte) bool { return len(command) > 0 && Kind(command[0]) == ProcessBatch }

// IsBatch reports whether the result holds the responses of a batch; see [Response.Batch].
func (r *Result) IsBatch() bool { return len(r.Bytes) > 0 && r.Bytes[0] == batchMarker }

// appendBatch appends the encoded calls or responses of a batch.
func appendBatch(b []byte, parts [][]byte) []byte {
	return canon.AppendList(b, parts, func(part *[]byte, b []byte) []byte { return canon.AppendBytes(b, *part) })
}

func decodeBatch(r *canon.Reader) [][]byte {
	readPart := func(r *canon.Reader) []byte { return r.Bytes(uint64(r.Len())) }
	parts := canon.ReadList(r, inboxlimits.BatchMessages, readPart)
	if len(parts) == 0 {
		r.Fail(canon.ErrNotCanonical)
	}
	return parts
}

// decodeBatchCalls splits a batch into its calls, each of which is decoded when it runs.
func (l atLevel) decodeBatchCalls(r *canon.Reader) [][]byte {
	calls := decodeBatch(r)
	for _, call := range calls {
		allowed := isCallOf(call, inbox.Process) || (isLeaseCall(call) && l >= leaseBatchLevel)
		if !allowed {
			r.Fail(errField)
		}
	}
	return calls
}

func isCallOf(call []byte, kind inbox.Kind) bool { return len(call) > 0 && inbox.Kind(call[0]) == kind }

func isLeaseCall(call []byte) bool {
	return isCallOf(call, inbox.Begin) || isCallOf(call, inbox.Complete)
}

// IsBatchOf reports whether the command is a batch whose calls all have the given kind.
func (c *Command) IsBatchOf(kind inbox.Kind) bool {
	hasOtherKind := func(call []byte) bool { return !isCallOf(call, kind) }
	return c.Kind == ProcessBatch && !slices.ContainsFunc(c.Calls, hasOtherKind)
}

// ForEachBegin calls f with the command's [inbox.Begin] call, or with each one in a batch.
func (c *Command) ForEachBegin(f func(inbox.Call)) {
	if c.Inbox != nil && c.Inbox.Kind == inbox.Begin {
		f(*c.Inbox)
	}
	if c.Kind != ProcessBatch {
		return
	}
	for _, call := range c.Calls {
		if isCallOf(call, inbox.Begin) {
			f(inbox.DecodeCall(canon.NewReader(call)))
		}
	}
}

// callsOfBatch returns the calls of an encoded batch, or nil if the batch is invalid.
func (l atLevel) callsOfBatch(command []byte) [][]byte {
	batch, _ := l.decodeCommand(command, new(canon.Reader), nil, nil)
	return batch.Calls
}

// evaluateBatch runs a batch, unless it is invalid as a whole.
func (e *evaluation) evaluateBatch() (registry.Outcome, []byte) {
	calls := atLevel(e.state.Level()).callsOfBatch(e.command)
	if limit := e.state.settings[MaxRequestBytes]; uint64(len(e.command)) > limit {
		return registry.NotApplied, failed(CommandTooLarge, limit, "command").Encode()
	}
	if calls == nil {
		return registry.NotApplied, failed(InvalidCommand, 0, "command").Encode()
	}
	space := min(e.responseSpace(), maxBatchResponse)
	response := e.runCalls(calls, space)
	return registry.Applied, clone(response)
}

// runCalls runs calls in order, and returns the encoded response of their batch. Each call is kept
// or discarded at once, so the batch cannot be rolled back. A call is therefore kept only if the
// response stays within the given space, with one byte reserved to report each later call as not
// run.
func (e *evaluation) runCalls(calls [][]byte, space uint64) []byte {
	s := e.state
	// Once a message of an entity is left unsettled, the entity's later messages must not run. If
	// one did, the retry of the unsettled message would be dropped as stale. A grant leaves its
	// message unsettled too.
	unsettled := map[entity]bool{}
	out := make([]byte, 0, 32*len(calls))
	out = append(out, batchMarker)
	out = canon.AppendUint(out, uint64(len(calls)))
	s.scratch.valueBytes = 0
	for i, call := range calls {
		if s.scratch.valueBytes >= maxBatchValueBytes {
			out = append(out, callNotRun)
			continue
		}
		// The length check avoids decoding the call a second time in the common case.
		blocked := len(unsettled) > 0 && unsettled[entityOf(call)]
		if blocked {
			out = append(out, callNotRun)
			continue
		}

		response := s.decodeAndRun(call)
		s.scratch.encoding = response.append(s.scratch.encoding[:0])
		withResponse := canon.AppendBytes(out, s.scratch.encoding)
		laterCalls := len(calls) - i - 1
		if uint64(len(withResponse)+laterCalls) > space {
			e.Discard()
			return appendNotRun(out, 1+laterCalls)
		}
		out = withResponse

		rejected := response.Inbox == nil
		settled := !rejected && response.Inbox.Status.Settled()
		if s.scratch.call.Entity != "" && !settled {
			unsettled[entityOf(call)] = true
		}
		if rejected {
			e.Discard()
		} else {
			e.Keep()
		}
	}
	return out
}

// appendNotRun appends the responses to count calls that did not run.
func appendNotRun(out []byte, count int) []byte {
	for range count {
		out = append(out, callNotRun)
	}
	return out
}

// entity identifies the object that a message changes. Each consumer has its own entities.
type entity struct {
	consumer inbox.ConsumerKey
	name     string
}

func entityOf(call []byte) entity {
	c := inbox.DecodeCall(canon.NewReader(call))
	return entity{c.ConsumerKey, c.Entity}
}

// responseSpace returns the size up to which the command's response is certain to be accepted, and
// stays within the entry's response budget.
func (e *evaluation) responseSpace() uint64 {
	limits := e.state.settings.limits()
	if e.client == nil {
		return min(e.entrySpace, limits.MaxResponse()-registry.ResponseOverhead)
	}
	return min(e.entrySpace, e.client.ResponseSpace(limits, e.seq))
}

// forEachInboxCall calls f with each encoded inbox call of an entry, including those in the batches
// that are valid at the given level.
func (e *Entry) forEachInboxCall(level atLevel, f func(call []byte)) {
	visit := func(command []byte) {
		if isBatch(command) {
			for _, call := range level.callsOfBatch(command) {
				f(call)
			}
		} else if isInboxCall(command) {
			f(command)
		}
	}
	for i := range e.Items {
		item := &e.Items[i]
		if item.Kind == ItemUnregistered {
			visit(item.Command)
		}
		for j := range item.Group.Requests {
			visit(item.Group.Requests[j].Command)
		}
	}
}
