package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// workspaceOps is the number of operations that fit in a workspace. Larger transactions allocate.
const workspaceOps = 4

// workspace is the memory that commands, and the calls of a batch, use in turn. It is cleared when
// a command is kept or discarded, so no record, result or event may point into it.
type workspace struct {
	reader  canon.Reader
	then    [workspaceOps]Op // backs the decoded Txn.Then
	call    inbox.Call       // inbox call of the command being evaluated
	message inbox.Decision   // pending decision for that call
	// The response to that call's transaction, which leaves the state only in encoded form.
	response Response
	results  [workspaceOps]OpResult // backs response.Ops
}

// decode decodes a command into the workspace.
func (s *State) decode(command []byte) (Command, error) {
	return atLevel(s.Level()).decodeCommand(command, &s.reader, &s.call, s.then[:0])
}

// messageResponse returns an empty response for the transaction of an inbox call.
func (w *workspace) messageResponse() *Response {
	w.response = Response{Ops: w.results[:0]}
	return &w.response
}

// resetCall clears the workspace, releasing the memory that it references.
func (w *workspace) resetCall() { *w = workspace{} }
