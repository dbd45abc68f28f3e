package engine

import (
	"bytes"
	"container/list"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// kind is the request type of a call, or of one of its attempts.
type kind uint8

const (
	kindWrite kind = iota
	kindCancel
	kindUnregistered
	kindRead
	kindRegister
	kindClose
	kindKeepalive
)

// frameOverhead is an upper bound on the bytes that a request adds to a frame, excluding its
// command.
const frameOverhead = 96

// call is one request made by the application, or a registration or close request made by the
// client itself. DESIGN.md has a diagram of its states.
//
// Once the call is queued, the engine owns it under Driver.mu until its done channel is closed.
// The result of an abandoned call needs that lock even afterwards, because responseCache may evict
// the response.
type call struct {
	kind    kind
	op      string
	command *kvoncev1.Command
	read    *kvoncev1.Read
	// conditional reports whether a failed comparison is returned as an error.
	conditional bool
	// refreshes reports that the call is a single refresh, for which a missing key is an error.
	refreshes bool
	// importsItems reports that the call is part of an import into the inbox.
	importsItems bool
	// releasesGrant reports that the engine made the call, to release a disowned grant.
	releasesGrant bool
	// sheddable reports that newer calls may overtake this kind of request under overload.
	sheddable bool
	// deadline is when the caller stops waiting, and timeout how long it waits in all. Both are
	// zero for a call that always keeps its turn.
	deadline time.Time
	timeout  time.Duration
	// fences is the number of lock checks at the start of the command. Their results are hidden
	// from the caller.
	fences int
	// size is the approximate size of one attempt in a frame, in bytes.
	size int
	// timeouts counts the streams that became unresponsive while the call was in flight.
	timeouts int
	// trace is the call's trace context, or nil if it is not traced.
	trace []byte

	// done is closed, and finished is set, when the call's result is final. Exactly one of response
	// and err is then set. node is the ID of the node that responded last.
	done     chan struct{}
	finished bool
	response *kvoncev1.Response
	node     string
	err      *Error

	// For writes only: the registration and sequence number under which the write was sent, and the
	// salt that all of its attempts share. identity is nil and seq is 0 until the first attempt.
	identity *identity
	seq      uint64
	salt     []byte
	// label is the journal label given to Client.Labeled, or empty. decision holds the cluster's
	// final response until that response is recorded in the journal. decision is nil if the command
	// has not run.
	label    string
	decision *kvoncev1.Response
	// sent is the time at which the first attempt was sent, or zero if no attempt has been sent.
	sent time.Time
	// lost, if not nil, is an earlier request that may have done this call's work.
	lost *LostRequest
	// cluster, if not nil, is the ID of the only cluster that the call may be sent to.
	cluster []byte

	// The next four fields record how callers gave up. They are set only on writes, and are never
	// cleared. A write that is abandoned or partly abandoned keeps its sequence number until it is
	// resolved, and is never reissued. DESIGN.md lists the legal combinations.

	// abandoned reports that the caller stopped waiting and was given an Unknown outcome.
	abandoned bool
	// partlyAbandoned reports the same for one of several callers that share the call.
	partlyAbandoned bool
	// disowned lists the request's Begin calls whose grants no caller will use.
	disowned []disownedBegin
	// cancelling reports that further attempts send a cancellation instead of the request.
	cancelling bool
	// unsupported is the rejection that started the cancellation, if any; see cancelUnsupported.
	unsupported *kvoncev1.Response

	// reissues counts how often the call was moved to a new registration before it had been
	// applied.
	reissues int

	attempts attemptTracker
	// dials is the value of engine.dials when the call was queued.
	dials uint64
	// backoffs counts the retries since the backoff delay was last reset.
	backoffs int
	// rejection is the response to the last rejected attempt.
	rejection *kvoncev1.Response

	// The call's queue position: in a list of unsent calls (element, waitList), or in a resend
	// queue (index, due). A call is in at most one queue, and a finished call is in none.
	element  *list.Element
	waitList *sendQueue
	index    int // heap index in the resend queue, or -1
	due      time.Time

	// secret is set for a registration request. closeRequest is set for a close request, and
	// records the state of the request window at the time the client was closed.
	secret       []byte
	closeRequest *kvoncev1.Close
}

func newCall(k kind, op string) *call {
	return &call{kind: k, op: op, size: frameOverhead, done: make(chan struct{}), index: -1}
}

// newCommand returns a call with its own copy of the command. The copy is needed because the
// command may be resent after the caller has stopped waiting and has reused its buffers.
func newCommand(k kind, cmd Command) *call {
	c := newCall(k, cmd.Op)
	c.command = cloneCommand(cmd.Proto, cmd.Opaque)
	c.size += c.command.SizeVT()
	c.conditional = cmd.Conditional
	c.refreshes = cmd.Refreshes
	c.fences = cmd.Fences
	c.cluster = cmd.Cluster
	c.importsItems = cmd.Proto.GetImportItems() != nil
	c.sheddable = isSheddable(cmd.Proto)
	if k == kindWrite {
		c.salt = newSalt()
	}
	return c
}

func cloneCommand(c *kvoncev1.Command, opaque bool) *kvoncev1.Command {
	if k, ok := c.GetKind().(*kvoncev1.Command_Put); ok { // only the value is shared with the caller
		k.Put.Value = bytes.Clone(k.Put.Value)
		return c
	}
	if opaque {
		// A message sends its unknown fields unchanged, and encoding is far cheaper than cloning.
		if encoded, err := c.MarshalVT(); err == nil {
			clone := new(kvoncev1.Command)
			clone.ProtoReflect().SetUnknown(encoded)
			return clone
		}
	}
	return proto.CloneOf(c)
}

func newRead(op string, r *kvoncev1.Read) *call {
	c := newCall(kindRead, op)
	c.read = r
	c.sheddable = true
	c.importsItems = r.GetInbox().GetCheckImport() != nil
	c.size += r.SizeVT()
	return c
}

// sizeLimit lets an import exceed MaxRequestBytes, because a stored result can have twice that size.
func (c *call) sizeLimit() int {
	if c.importsItems {
		return 3 * MaxRequestBytes
	}
	return MaxRequestBytes
}

// result converts a finished call's response or error into the values returned to its caller.
func (c *call) result(r *kvoncev1.Response, err *Error) (Result, error) {
	cmd := Command{Op: c.op, Conditional: c.conditional, Refreshes: c.refreshes, Fences: c.fences}
	return cmd.Result(Reply{Response: r, Node: c.node}, err)
}

// storedBytes estimates how many bytes the cluster uses to store the call's response.
func (c *call) storedBytes() int {
	if c.response == nil {
		return responseOverhead
	}
	return responseOverhead + c.response.SizeVT()
}

// fail builds an error for a failure of the call that originates in the client, not in the cluster.
func (c *call) fail(code Code, o Outcome, message string) *Error {
	return &Error{Op: c.op, Code: code, Outcome: o, Message: message}
}
