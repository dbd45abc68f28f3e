package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// scratch is the working memory for evaluating commands. No command's result depends on what an
// earlier command left here, so a copy of the state starts with the zero value.
type scratch struct {
	*workspace // nil until this copy of the state applies an entry

	// caller is the client whose command is being evaluated, or 0 if the command is unregistered.
	caller uint64
	// encoding is the buffer in which responses are encoded.
	encoding []byte
	// valueBytes counts the stored data that transactions read or write. Each batch resets it.
	valueBytes uint64

	// The values to restore if the pending command is discarded. Each is nil unless that command
	// has replaced the value, so both are nil between commands.
	oldSettings *Settings
	oldAccess   *accessState
}

// workspaceOps is the number of operations that fit in a workspace. Larger transactions allocate.
const workspaceOps = 4

// workspace is the memory that commands, and the calls of a batch, use in turn. It is cleared when
// a command is kept or discarded, so no record, result or event may point into it.
type workspace struct {
	reader   canon.Reader
	then     [workspaceOps]Op // backs the decoded Txn.Then
	call     inbox.Call       // inbox call of the command being evaluated
	decision inbox.Decision   // pending decision for that call
	// The response to that call's transaction, which leaves the state only in encoded form.
	response Response
	results  [workspaceOps]OpResult // backs response.Ops
}

// decode decodes a command into the workspace.
func (s *State) decode(command []byte) (Command, error) {
	w := s.scratch.workspace
	return atLevel(s.Level()).decodeCommand(command, &w.reader, &w.call, w.then[:0])
}

// messageResponse returns an empty response for the transaction of an inbox call.
func (w *workspace) messageResponse() *Response {
	w.response = Response{Ops: w.results[:0]}
	return &w.response
}

// resetCall clears the workspace, releasing the memory that it references.
func (w *workspace) resetCall() { *w = workspace{} }
