package engine

import (
	"slices"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Command is a write as its caller has built it.
type Command struct {
	// Op names the call in errors and spans.
	Op    string
	Proto *kvoncev1.Command
	// Conditional makes a failed comparison an error, even if the response arrives after the caller
	// has stopped waiting.
	Conditional bool
	// Refreshes does the same for the missing key of a single refresh.
	Refreshes bool
	// Fences is the number of lock checks that precede the caller's operations. Their results are
	// hidden from the caller.
	Fences int
	// Opaque lets the driver keep the command in encoded form, which is cheaper than a deep copy.
	// Set it only if nothing in this process reads the command once it is submitted.
	Opaque bool
	// Cluster, if set, is the ID of the only cluster that may receive the command.
	Cluster []byte
}

// Result converts the reply to a command, or its failure, into what the command's caller gets.
func (cmd *Command) Result(r Reply, err *Error) (Result, error) {
	if err != nil && (cmd.Conditional || cmd.Refreshes) {
		return Result{}, withUnknownCondition(err)
	}
	if err != nil {
		return Result{}, err
	}
	result := convert.Result(r.Node, r.Response)
	lockChecks := min(cmd.Fences, len(result.Ops))
	result.Ops = result.Ops[lockChecks:]
	if len(result.Ops) == 0 {
		result.Ops = nil
	}
	refreshedKey := len(result.Ops) > 0 && result.Ops[0].Number != 0
	switch {
	case cmd.Conditional && !result.Succeeded:
		err = &Error{Code: codeCompareFailed, Message: "the condition is not met"}
	case cmd.Refreshes && !refreshedKey:
		err = &Error{Code: consume.CodeNotFound, Message: "the key does not exist or has expired"}
	default:
		return result, nil
	}
	err.Op = cmd.Op
	err.Outcome = NotApplied
	err.Meta = result.Meta
	return result, err
}

// withUnknownCondition corrects the error of a conditional write that ran, and whose response is
// gone. Only the response shows whether the condition was met. Any other error stays as it is.
func withUnknownCondition(err *Error) *Error {
	if err.Outcome != Applied {
		return err
	}
	unknown := *err
	unknown.Outcome, unknown.Cause = Unknown, consume.ErrAnswerGone
	unknown.Message += "; the write ran, but whether its condition was met is not known, so check the data"
	return &unknown
}

// wroteEphemeral reports whether a command writes an ephemeral key. For a transaction, the
// succeeded argument selects the branch to check.
func wroteEphemeral(c *kvoncev1.Command, succeeded bool) bool {
	if !succeeded {
		return HasEphemeralOp(c.GetTxn().GetElseOps())
	}
	return c.GetPutEphemeral() != nil || HasEphemeralOp(c.GetTxn().GetThenOps())
}

// HasEphemeralOp reports whether any operation puts an ephemeral key or joins a lock.
func HasEphemeralOp(ops []*kvoncev1.Op) bool {
	return slices.ContainsFunc(ops, func(o *kvoncev1.Op) bool { return o.GetPutEphemeral() != nil || o.GetJoinLock() != nil })
}
