package client

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/internal/testkit/queueaction"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// notTxnFailures lists the codes for which a handler's transaction and result are not to blame.
var notTxnFailures = []Code{
	// The cluster is unavailable, or its response was lost.
	"NOT_LEADER", "BUSY", "TRANSFERRING", "NOT_READY", "SHUTTING_DOWN", "TOO_OLD", "CLOCK_BEHIND",
	"LEADERSHIP_LOST", "TIMEOUT", "ANSWER_GONE",
	// An operator must free space, upgrade, grant a permission or correct the consumer's options.
	"KEY_SPACE_FULL", "INBOX_FULL", "ANSWERS_FULL", "CLIENTS_FULL", "UNKNOWN_COMMAND", "UNAUTHENTICATED",
	"NOT_ALLOWED", "WRONG_CLUSTER", "RETENTION_TOO_SHORT", "SPAN_TOO_SHORT",
	// The message must run again, but is not at fault.
	"LOCK_LOST", "NOT_RUN",
	// These concern a client's registration or sequence numbers.
	"INVALID", "WRONG_SECRET", "CLIENT_EXPIRED", "UNKNOWN_CLIENT", "STALE_SEQUENCE", "SEQUENCE_REUSED",
	"WINDOW_EXCEEDED", "OUT_OF_ORDER", "CANCELLED", "VERIFIER_USED",
	// These come from calls that a handler's transaction cannot make.
	"INVALID_SETTING", "NAME_UNKNOWN", "ACCESS_FULL", "NO_ADMINISTRATOR", "EPHEMERAL_FULL", "LOCK_HELD",
	"LOCKS_SUSPENDED", "HISTORY_GONE", "MESSAGE_NOT_FOUND", "NOT_RESOLVABLE", "KEY_TAKEN", "VERSION_CHANGED",
}

// The attempt limit applies only to the codes in isTxnFailure. With any other code, a message whose
// transaction can never succeed is retried forever, or stops its consumer.
func TestEveryCodeIsATxnFailureUnlessListed(t *testing.T) {
	all := []Code{CodeCompareFailed} // The client derives this code from a message's status.
	for number := range kvoncev1.Code_name {
		if code := kvoncev1.Code(number); code != kvoncev1.Code_OK && code != kvoncev1.Code_CODE_UNSPECIFIED {
			all = append(all, convert.Code(code))
		}
	}
	require.Subset(t, all, notTxnFailures)

	for _, code := range all {
		err := &Error{Op: "process", Code: code, Outcome: NotApplied}
		if slices.Contains(notTxnFailures, code) {
			assert.False(t, isTxnFailure(err), "%s is in both isTxnFailure and notTxnFailures; remove it from one", code)
			continue
		}
		assert.True(t, isTxnFailure(err), "the attempt limit does not apply to %s; add it to isTxnFailure "+
			"if a handler's transaction or result can cause it, and to notTxnFailures otherwise", code)
	}
}

// actionRecorder is a Delivery that records which action was requested.
type actionRecorder struct{ action string }

func (r *actionRecorder) Ack() error                { return r.record(queueaction.Ack) }
func (r *actionRecorder) Retry(time.Duration) error { return r.record(queueaction.Retry) }
func (r *actionRecorder) DeadLetter(error) error    { return r.record(queueaction.DeadLetter) }

func (r *actionRecorder) record(action string) error {
	r.action = action
	return nil
}

// queueActionAfter returns what Consumer.Handle tells a queue after the response to an inbox call.
func queueActionAfter(t *testing.T, op string, response *kvoncev1.Response) string {
	r := &inboxResponse{Response: response}
	err := r.failure(op, &Message{})
	if response.GetCode() != kvoncev1.Code_OK {
		err = convert.Error(op, "", response, convert.Outcome(response.GetOutcome()))
	}
	d := disposition{action: actionFor(err)}
	switch status := r.result().GetStatus(); {
	case err == nil && status == kvoncev1.InboxResult_GRANTED:
		return queueaction.None
	case err == nil && status == kvoncev1.InboxResult_ABANDONED:
		d = new(Consumer).newDirectWorker().newTask(Message{}).afterRelease(&attemptFailure{action: actionWait}, NotApplied, r, nil)
	}
	var queue actionRecorder
	require.NoError(t, d.reportTo(&queue))
	return queue.action
}

func TestHandleChoosesTheSpecifiedQueueAction(t *testing.T) {
	for _, call := range queueaction.Calls {
		for _, c := range queueaction.Cases(call) {
			require.Equal(t, c.Action, queueActionAfter(t, call, c.Response), "%s: %v", call, c.Response)
		}
	}
}
