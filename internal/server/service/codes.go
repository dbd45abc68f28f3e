package service

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// registryCodes maps client registry results to wire codes. The result registry.Done is absent
// because its code depends on the stored response.
var registryCodes = map[registry.Code]kvoncev1.Code{
	registry.Invalid:        kvoncev1.Code_INVALID,
	registry.WrongSecret:    kvoncev1.Code_WRONG_SECRET,
	registry.Expired:        kvoncev1.Code_CLIENT_EXPIRED,
	registry.UnknownClient:  kvoncev1.Code_UNKNOWN_CLIENT,
	registry.Stale:          kvoncev1.Code_STALE_SEQUENCE,
	registry.AnswerGone:     kvoncev1.Code_ANSWER_GONE,
	registry.Reused:         kvoncev1.Code_SEQUENCE_REUSED,
	registry.WindowExceeded: kvoncev1.Code_WINDOW_EXCEEDED,
	registry.OutOfOrder:     kvoncev1.Code_OUT_OF_ORDER,
	registry.AnswersFull:    kvoncev1.Code_ANSWERS_FULL,
	registry.AnswerTooLarge: kvoncev1.Code_ANSWER_TOO_LARGE,
	registry.Cancelled:      kvoncev1.Code_CANCELLED,
	registry.VerifierUsed:   kvoncev1.Code_VERIFIER_USED,
	registry.ClientsFull:    kvoncev1.Code_CLIENTS_FULL,

	registry.UserClientsFull: kvoncev1.Code_CLIENTS_FULL,
}

// failureCodes maps state machine failures to wire codes.
var failureCodes = map[fsm.Failure]kvoncev1.Code{
	fsm.NotANumber:      kvoncev1.Code_NOT_A_NUMBER,
	fsm.Overflow:        kvoncev1.Code_OVERFLOW,
	fsm.KeyEmpty:        kvoncev1.Code_KEY_EMPTY,
	fsm.KeyTooLong:      kvoncev1.Code_KEY_TOO_LONG,
	fsm.ValueTooLarge:   kvoncev1.Code_VALUE_TOO_LARGE,
	fsm.TxnTooLarge:     kvoncev1.Code_TXN_TOO_LARGE,
	fsm.CommandTooLarge: kvoncev1.Code_COMMAND_TOO_LARGE,
	fsm.KeySpaceFull:    kvoncev1.Code_KEY_SPACE_FULL,
	fsm.UnknownCommand:  kvoncev1.Code_UNKNOWN_COMMAND,
	fsm.InvalidSetting:  kvoncev1.Code_INVALID_SETTING,
	fsm.InvalidCommand:  kvoncev1.Code_INVALID_COMMAND,
	fsm.NotReady:        kvoncev1.Code_NOT_READY,
	fsm.BelowMin:        kvoncev1.Code_BELOW_MIN,
	fsm.NameUnknown:     kvoncev1.Code_NAME_UNKNOWN,
	fsm.AccessFull:      kvoncev1.Code_ACCESS_FULL,
	fsm.NoAdministrator: kvoncev1.Code_NO_ADMINISTRATOR,
	fsm.EphemeralFull:   kvoncev1.Code_EPHEMERAL_FULL,
	fsm.LockLost:        kvoncev1.Code_LOCK_LOST,
	fsm.LockHeld:        kvoncev1.Code_LOCK_HELD,
	fsm.LocksSuspended:  kvoncev1.Code_LOCKS_SUSPENDED,
	fsm.KeyNotFound:     kvoncev1.Code_NOT_FOUND,
	fsm.LaterKeyExists:  kvoncev1.Code_LATER_KEY_EXISTS,
	fsm.AccessChanged:   accessChanged,

	inboxFailure(inbox.Invalid):           kvoncev1.Code_INVALID_COMMAND,
	inboxFailure(inbox.Full):              kvoncev1.Code_INBOX_FULL,
	inboxFailure(inbox.ResultTooLarge):    kvoncev1.Code_RESULT_TOO_LARGE,
	inboxFailure(inbox.RetentionTooShort): kvoncev1.Code_RETENTION_TOO_SHORT,
	inboxFailure(inbox.SpanTooShort):      kvoncev1.Code_SPAN_TOO_SHORT,
	inboxFailure(inbox.ClockBehind):       kvoncev1.Code_CLOCK_BEHIND,
	inboxFailure(inbox.NotFound):          kvoncev1.Code_MESSAGE_NOT_FOUND,
	inboxFailure(inbox.NotResolvable):     kvoncev1.Code_NOT_RESOLVABLE,
	inboxFailure(inbox.KeyTaken):          kvoncev1.Code_KEY_TAKEN,
	inboxFailure(inbox.VersionChanged):    kvoncev1.Code_VERSION_CHANGED,
}

func inboxFailure(c inbox.Code) fsm.Failure { return fsm.InboxFailure + fsm.Failure(c) }

// messages holds the error message for each code, in which %d stands for the limit. Before you
// reword the message for a transaction failure, copy the old text to recordedMessages.
var messages = map[kvoncev1.Code]string{
	kvoncev1.Code_INVALID:           "the sequence number, first outstanding sequence number or TTL is out of range",
	kvoncev1.Code_WRONG_SECRET:      "the secret or user does not match this client's registration",
	kvoncev1.Code_CLIENT_EXPIRED:    "the client has expired or was closed",
	kvoncev1.Code_UNKNOWN_CLIENT:    "unknown client ID: it was never registered, or its record has expired",
	kvoncev1.Code_STALE_SEQUENCE:    "the client has already acknowledged this sequence number",
	kvoncev1.Code_ANSWER_GONE:       "the request was already processed, but its response is no longer stored",
	kvoncev1.Code_SEQUENCE_REUSED:   "the sequence number was already used for a different request",
	kvoncev1.Code_WINDOW_EXCEEDED:   "the sequence number is outside the client's window of %d; wait for earlier requests",
	kvoncev1.Code_OUT_OF_ORDER:      "out-of-order sequence number from an ordered client; send earlier requests first",
	kvoncev1.Code_ANSWERS_FULL:      "stored response quota exceeded (%d bytes); retry after earlier responses are acknowledged",
	kvoncev1.Code_ANSWER_TOO_LARGE:  "the response is too large to store (the limit is %d bytes); request less data",
	kvoncev1.Code_CANCELLED:         "the request was cancelled before it ran",
	kvoncev1.Code_VERIFIER_USED:     "the verifier belongs to another client; register with a new secret",
	kvoncev1.Code_CLIENTS_FULL:      "client quota exceeded (max_clients=%d); close unused clients, end them with 'kvclient clients expire' or raise the limit",
	kvoncev1.Code_NOT_A_NUMBER:      "the value is not a 64-bit decimal integer",
	kvoncev1.Code_OVERFLOW:          "the result overflows a 64-bit integer",
	kvoncev1.Code_KEY_EMPTY:         "the key is empty",
	kvoncev1.Code_KEY_TOO_LONG:      "the key is too long: at most %d bytes are allowed (setting max_key_bytes)",
	kvoncev1.Code_VALUE_TOO_LARGE:   "the value is too large: at most %d bytes are allowed (setting max_value_bytes)",
	kvoncev1.Code_TXN_TOO_LARGE:     "the transaction has too many parts: at most %d are allowed (setting max_txn_ops)",
	kvoncev1.Code_COMMAND_TOO_LARGE: "the command is too large: at most %d bytes are allowed (setting max_request_bytes)",
	kvoncev1.Code_KEY_SPACE_FULL:    "the key space is full (key_space_bytes=%d); delete keys or raise the limit",
	kvoncev1.Code_UNKNOWN_COMMAND:   "the cluster does not support this command; upgrade all members",
	kvoncev1.Code_INVALID_SETTING:   "setting out of range",
	kvoncev1.Code_INVALID_COMMAND:   "the command has an invalid field",
	kvoncev1.Code_NOT_READY:         "the cluster has no leader or hasn't started yet",
	kvoncev1.Code_BELOW_MIN:         "the result would be below the requested minimum",
	kvoncev1.Code_NAME_UNKNOWN:      "the role, user or token does not exist",
	kvoncev1.Code_ACCESS_FULL:       "access rule limit reached (10,000 each of roles, users and tokens; 8 MiB in total)",
	kvoncev1.Code_NO_ADMINISTRATOR:  "no administrator would remain; grant the administer permission to a user first",
	kvoncev1.Code_EPHEMERAL_FULL:    "the client has too many ephemeral keys and locks (ephemeral_keys_per_client=%d); delete some or raise the limit",
	kvoncev1.Code_LOCK_LOST:         "the lock is no longer held, so the write had no effect",
	kvoncev1.Code_LOCK_HELD:         "the lock is held by another client",
	kvoncev1.Code_LOCKS_SUSPENDED:   "the cluster was restored and grants no locks for another %d ms, until earlier ones have expired",
	kvoncev1.Code_NOT_FOUND:         "the key does not exist or has expired, so there is no TTL to keep",
	kvoncev1.Code_LATER_KEY_EXISTS: "a key with the prefix of a put_next sorts after the new key, so a reader could miss the entry; " +
		"move the key that the error's key field names to another prefix; if it is an entry of another cluster, " +
		"import those entries with - after the prefix instead, and restart the readers",

	kvoncev1.Code_INBOX_FULL:          "inbox quota exceeded",
	kvoncev1.Code_RESULT_TOO_LARGE:    "the result and transaction response together are too large (inbox_result_bytes=%d)",
	kvoncev1.Code_RETENTION_TOO_SHORT: "the retention must exceed the redelivery horizon of %d ms, or duplicates could go undetected",
	kvoncev1.Code_SPAN_TOO_SHORT:      "the downstream idempotency window (span_ms) is too short: it must be at least %d ms",
	kvoncev1.Code_CLOCK_BEHIND:        "the leader's clock is too far behind an earlier leader's (max_clock_skew_ms=%d); synchronize the nodes' clocks, then run 'kvclient clock reset-mark'",
	kvoncev1.Code_MESSAGE_NOT_FOUND:   "message or dead letter not found",
	kvoncev1.Code_NOT_RESOLVABLE:      "the message cannot be resolved: it is not uncertain, or a worker still holds its lease",
	kvoncev1.Code_KEY_TAKEN:           "the new message key is in use, or the dead letter was already redriven",
	kvoncev1.Code_VERSION_CHANGED:     "the message or dead letter has changed since it was read; read it again",
	kvoncev1.Code_NOT_RUN: "the message was skipped: an earlier message for the same entity needs a retry, or the batch was full; " +
		"send it again in order; if it was the first of its batch, send it on its own",
}

// inboxMessages holds the error messages for inbox failures that share a code, keyed by the
// failure's detail string.
var inboxMessages = map[string]string{
	"state": "the message cannot be resolved: it is not uncertain; 'kvclient inbox get' shows its state, " +
		"and 'kvclient inbox stop' makes any unfinished message resolvable",
	"lease": "the message cannot be resolved while a worker's lease is active; retry after it expires, " +
		"and run 'kvclient inbox stop' first if a worker keeps renewing it",
	inbox.DetailPaused: "the consumer is paused; retry after an operator runs 'kvclient inbox resume'",
	inbox.DetailNotRejected: "only a message that a worker rejected can be retried, " +
		"and this one is a key conflict, is stale, or was resolved by an operator or by another body of its key; " +
		"redrive it under a new key only if its event has not taken effect",
	inbox.DetailSiblingRedriven: "another body of this key was redriven, so a retry could apply one event twice; " +
		"if this one is a different event, redrive it under a new key too",
	inbox.DetailNotDelivered: "the message was rejected before its first delivery, so there is no body to correct; " +
		"wait for that delivery, or retry it without a correction to admit any body",
	inbox.DetailRedriven: "the dead letter was redriven under another key, so a retry could apply it twice",
	inbox.DetailRetried: "the dead letter is being retried, so a redrive or correction could apply it twice; " +
		"redeliver the message under its original key",
	inbox.DetailKeyReused: "the key now belongs to a different message; " +
		"if the dead letter is a different event, redrive it under a new key",
	inbox.DetailReplaced: "a corrected body was admitted in place of this dead letter, " +
		"so running it could apply the message twice; discard it when the broker no longer holds it",
	inbox.DetailCorrectionUsed: "the corrected body has a dead letter that was redriven or rejected, " +
		"so it cannot replace this one; 'kvclient inbox dead-letters' shows both",
	inbox.DetailFinished: "the message cannot be stopped: it has already completed or is stale",
	inbox.DetailStops: fmt.Sprintf("%d messages are stopped, which is the limit; resolve or unstop some, "+
		"or hold a whole consumer with 'kvclient inbox pause'", inbox.MaxStops),
}

// allPausedMessage replaces the message for a paused consumer while all are paused. The reader
// may not know of the restore, and has paused nothing.
const allPausedMessage = "the consumer is paused, because all consumers are paused, probably by a restore or recovery; " +
	"retry after an operator follows docs/operations/runbook.md#resume-after-a-restore-or-recovery " +
	"and runs 'kvclient inbox resume --all'"

// recordedMessages preserves the wording that earlier releases used for failures that are recorded
// under an Idempotency-Key. A retry must get the same HTTP body from every version.
var recordedMessages = map[kvoncev1.Code]string{
	kvoncev1.Code_NOT_A_NUMBER:    "the value isn't a decimal number of 64 bits",
	kvoncev1.Code_OVERFLOW:        "the sum doesn't fit 64 bits",
	kvoncev1.Code_BELOW_MIN:       "the sum would be below min, the least that was asked for",
	kvoncev1.Code_INVALID_COMMAND: "the command has a field that can't be",
	kvoncev1.Code_KEY_SPACE_FULL:  "the key space is full: at most %d bytes are allowed (setting key_space_bytes); deletes go on",
	kvoncev1.Code_RESULT_TOO_LARGE: "the result, with the answer of the transaction, is too large: " +
		"at most %d bytes are allowed (setting inbox_result_bytes): result",
	kvoncev1.Code_LATER_KEY_EXISTS: "a key with the prefix of a put_next sorts after the new key, so a reader could miss the entry; " +
		"move the key that the error's key field names to another prefix",
}

// outcomeTo converts an outcome to its wire form. A test checks that the enum values match.
func outcomeTo(o registry.Outcome) kvoncev1.Outcome { return kvoncev1.Outcome(o) }

// rejections maps the errors of a proposal or read to a code and an outcome.
var rejections = []struct {
	err     error
	code    kvoncev1.Code
	outcome kvoncev1.Outcome
}{
	{replica.ErrNotLeader, kvoncev1.Code_NOT_LEADER, kvoncev1.Outcome_REFUSED},
	{watch.ErrHistoryGone, kvoncev1.Code_HISTORY_GONE, kvoncev1.Outcome_REFUSED},
	{replica.ErrBusy, kvoncev1.Code_BUSY, kvoncev1.Outcome_REFUSED},
	{replica.ErrTransferring, kvoncev1.Code_TRANSFERRING, kvoncev1.Outcome_REFUSED},
	{replica.ErrNotReady, kvoncev1.Code_NOT_READY, kvoncev1.Outcome_REFUSED},
	{replica.ErrShuttingDown, kvoncev1.Code_SHUTTING_DOWN, kvoncev1.Outcome_REFUSED},
	{replica.ErrTooLarge, kvoncev1.Code_REQUEST_TOO_LARGE, kvoncev1.Outcome_REFUSED},
	{errUnauthenticated, kvoncev1.Code_UNAUTHENTICATED, kvoncev1.Outcome_REFUSED},
	{errTooOld, kvoncev1.Code_TOO_OLD, kvoncev1.Outcome_REFUSED},
	{replica.ErrNotRecalled, kvoncev1.Code_TOO_OLD, kvoncev1.Outcome_REFUSED},
	{replica.ErrLeadershipLost, kvoncev1.Code_LEADERSHIP_LOST, kvoncev1.Outcome_UNKNOWN},
	{replica.ErrTimeout, kvoncev1.Code_TIMEOUT, kvoncev1.Outcome_UNKNOWN},
}

// responseToError builds the response for a request that failed without a result from the state
// machine. An unrecognized error gets the outcome UNKNOWN, which is always safe to report.
func responseToError(err error) *kvoncev1.Response {
	out := &kvoncev1.Response{Code: kvoncev1.Code_LEADERSHIP_LOST, Outcome: kvoncev1.Outcome_UNKNOWN, Message: err.Error()}
	if _, ok := errors.AsType[*invalidError](err); ok {
		out.Code, out.Outcome = kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Outcome_REFUSED
		return out
	}
	if _, ok := errors.AsType[*unknownError](err); ok {
		out.Code, out.Outcome = kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED
		return out
	}
	if long, ok := errors.AsType[*keyTooLongError](err); ok {
		out.Code, out.Outcome, out.Limit = kvoncev1.Code_KEY_TOO_LONG, kvoncev1.Outcome_REFUSED, long.limit
		return out
	}
	if denied, ok := errors.AsType[*permissionError](err); ok {
		out.Code, out.Outcome, out.User = kvoncev1.Code_NOT_ALLOWED, kvoncev1.Outcome_REFUSED, denied.user
		return out
	}
	if _, ok := errors.AsType[*levelError](err); ok {
		out.Code, out.Outcome = kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED
		return out
	}
	for _, r := range rejections {
		if errors.Is(err, r.err) {
			out.Code, out.Outcome = r.code, r.outcome
			return out
		}
	}
	return out
}

// responseTo builds the response for a result from the state machine.
func responseTo(r *fsm.Result) *kvoncev1.Response { return responseInto(new(kvoncev1.Response), r) }

func responseInto(out *kvoncev1.Response, r *fsm.Result) *kvoncev1.Response {
	*out = kvoncev1.Response{Outcome: outcomeTo(r.Outcome), Replayed: r.Replayed, Index: r.Index, Term: r.Term,
		RetryAfterMs: r.RetryAfter, ClusterTimeMs: r.Time, ExpectedSequence: r.Expected, Limit: r.Limit}
	if r.Code != registry.Done {
		out.Code = registryCodes[r.Code]
		out.Message = formatLimit(messages[out.Code], r.Limit)
		if r.Code == registry.UserClientsFull {
			out.Message = strings.Replace(out.Message, "max_clients", "max_clients_per_user", 1)
		}
		return out
	}
	out.Code = kvoncev1.Code_OK
	a, err := r.Response()
	switch {
	case err != nil:
		out.Code, out.Message = kvoncev1.Code_ANSWER_GONE, err.Error()
		return out
	case a == nil:
		return out
	}
	if a.Failure != fsm.NoFailure {
		out.Code, out.Limit = failureCodes[a.Failure], a.Limit
		out.Key = a.Key
		out.Message = failureMessage(a)
		out.Paused = a.Failure == inboxFailure(inbox.Full) && a.Detail == inbox.DetailPaused
		out.Quota = exhaustedInboxQuota(a)
		if a.Inbox == nil {
			return out
		}
		out.Outcome = kvoncev1.Outcome_NOT_APPLIED // the failure was recorded, but the command had no effect
	}
	out.Result = &kvoncev1.Response_Command{Command: commandResultTo(a)}
	return out
}

// exhaustedInboxQuota returns the name of the inbox's setting that a command would exceed, or "".
func exhaustedInboxQuota(a *fsm.Response) string {
	name := strings.TrimPrefix(a.Detail, inbox.DetailShareOf)
	if _, isSetting := fsm.SettingByName(name); !isSetting || a.Failure != inboxFailure(inbox.Full) {
		return ""
	}
	return name
}

// commandsToRaise names the commands that can raise a quota.
func commandsToRaise(quota string) string {
	if health.IsPlanned(quota) {
		return "'kvclient capacity --apply', which checks what the nodes can hold, or with 'kvclient settings set'"
	}
	return "'kvclient settings set'"
}

// detail returns a message suffix that names the offending field or limit, unless the message for
// the code already names it.
func detail(a *fsm.Response) string {
	switch {
	case a.Failure == fsm.InvalidSetting:
		return ": " + rangeOf(a.Detail)
	case a.Failure == fsm.InvalidCommand && a.Detail == fsm.DetailRegistered:
		return ": send this command as an unregistered request"
	case a.Failure == fsm.InvalidCommand && a.Detail == "ephemeral":
		return ": an ephemeral key or a lock requires a registered client; in Python or TypeScript, use a session"
	case a.Failure == fsm.InvalidCommand && a.Detail == "client ttl_ms":
		return fmt.Sprintf(": the client's TTL is too long for a lock; register with ttl=%ds or less", a.Limit/1000)
	case a.Failure == fsm.InvalidCommand && a.Detail == fsm.DetailQueueKeyTTL:
		return ": a key in a lock's queue is deleted when its owner ends, so it cannot have a TTL"
	case a.Failure == fsm.InvalidCommand && a.Detail == fsm.DetailRefreshOwned:
		return ": an ephemeral key or a lock's key lasts as long as its client, so it cannot be refreshed"
	case a.Failure == fsm.InvalidCommand && a.Detail == fsm.DetailQueueKeyTaken:
		return ": data keys named NAME#NUMBER are in the way of this lock's queue; choose another lock name"
	case a.Failure == inboxFailure(inbox.Full) && strings.HasPrefix(a.Detail, inbox.DetailShareOf):
		return fmt.Sprintf(" (this consumer's %s is %d, and the rest is reserved for other consumers); "+
			"discard its dead letters, finish its open messages or raise the limit with 'kvclient settings set'", a.Detail, a.Limit)
	case a.Failure == fsm.InvalidCommand && a.Limit > 0:
		return fmt.Sprintf(": %s is above %d", a.Detail, a.Limit)
	case a.Failure == inboxFailure(inbox.Full) && a.Detail == "inbox_memory_bytes":
		return fmt.Sprintf(" (%s=%d); finish open messages, discard dead letters or raise the limit with 'kvclient settings set'",
			a.Detail, a.Limit)
	case a.Failure == inboxFailure(inbox.Full) && strings.HasPrefix(a.Detail, "http_key_"):
		return fmt.Sprintf(" (%s=%d); no new Idempotency-Key fits until older ones expire, so retry later or "+
			"raise the limit with %s", a.Detail, a.Limit, commandsToRaise(a.Detail))
	case a.Failure == inboxFailure(inbox.Full):
		return fmt.Sprintf(" (%s=%d); records are never evicted before their retention ends, so raise the limit with %s",
			a.Detail, a.Limit, commandsToRaise(a.Detail))
	case a.Failure == inboxFailure(inbox.RetentionTooShort):
		return "; raise " + a.Detail
	case a.Failure == inboxFailure(inbox.Invalid) && a.Detail == "lease_ms":
		return fmt.Sprintf(": lease_ms exceeds inbox_lease_max_ms=%d; shorten the lease or raise the setting", a.Limit)
	case a.Detail != "" && (a.Failure == fsm.InvalidCommand || a.Failure == inboxFailure(inbox.Invalid)):
		return ": " + a.Detail
	}
	return ""
}

// rangeOf describes the valid range of a setting.
func rangeOf(name string) string {
	s, ok := fsm.SettingByName(name)
	if !ok {
		return name
	}
	d := fsm.SettingInfos()[s]
	text := fmt.Sprintf("%s must be %d to %d %s", name, d.Min, d.Max, d.Unit)
	if s == fsm.ClientTTL {
		text += ", and between client_ttl_min_ms and client_ttl_max_ms"
	}
	return text
}

func failureMessage(a *fsm.Response) string {
	if text, ok := inboxMessages[a.Detail]; ok && a.Failure > fsm.InboxFailure {
		return text
	}
	if a.Failure == fsm.NameUnknown && a.Detail != "" {
		return fmt.Sprintf("no such %[1]s; see 'kvclient %[1]s list'", a.Detail)
	}
	code := failureCodes[a.Failure]
	text, frozen := recordedMessages[code]
	if !frozen || !mayHaveEarlierMessage(a) {
		text = messages[code]
	}
	return formatLimit(text, a.Limit) + detail(a)
}

// mayHaveEarlierMessage reports whether a release may have recorded the failure while its code had
// the text in recordedMessages.
func mayHaveEarlierMessage(a *fsm.Response) bool {
	switch {
	case a.Inbox == nil, a.Detail == fsm.DetailRefreshOwned:
		return false
	case a.Failure == fsm.LaterKeyExists:
		return a.Detail != ""
	}
	return true
}

func formatLimit(text string, limit uint64) string {
	return strings.Replace(text, "%d", strconv.FormatUint(limit, 10), 1)
}
