package service

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Every registry result and state machine failure has a wire code and a message, and every wire
// code can be returned by a node.
func TestCodesAreMappedExhaustively(t *testing.T) {
	decisions := constantsOf[registry.Code](t)
	delete(decisions, "Done")
	requireMapped(t, decisions, registryCodes)
	failures := constantsOf[fsm.Failure](t)
	delete(failures, "NoFailure")
	delete(failures, "InboxFailure") // InboxFailure is only the offset at which the inbox's codes start.
	for name, c := range constantsOf[inbox.Code](t) {
		require.LessOrEqual(t, c, inbox.MaxCode, name)
		failures["inbox."+name] = inboxFailure(c)
	}
	delete(failures, "inbox.MaxCode")
	requireMapped(t, failures, failureCodes)
	returned := map[kvoncev1.Code]bool{kvoncev1.Code_OK: true, kvoncev1.Code_CODE_UNSPECIFIED: true, kvoncev1.Code_NOT_RUN: true,
		kvoncev1.Code_WRONG_CLUSTER: true, kvoncev1.Code_INVALID_ARGUMENT: true, responseToError(&permissionError{}).GetCode(): true}
	for _, c := range registryCodes {
		returned[c] = true
	}
	for _, c := range failureCodes {
		returned[c] = true
	}
	for _, r := range rejections {
		returned[r.code] = true
	}
	for n, name := range kvoncev1.Code_name {
		require.True(t, returned[kvoncev1.Code(n)], "no node returns %s", name)
	}
}

func requireMapped[T comparable](t *testing.T, constants map[string]T, table map[T]kvoncev1.Code) {
	t.Helper()
	for name, c := range constants {
		require.Contains(t, table, c, "%s has no code", name)
		require.NotEmpty(t, messages[table[c]], "%s has no message", name)
	}
	require.Len(t, table, len(constants))
}

// Enums that are converted by a cast instead of a table have the same values in the state machine
// and on the wire.
func TestEnumValuesMatchWireProtocol(t *testing.T) {
	for core, wire := range map[registry.Outcome]kvoncev1.Outcome{
		registry.Applied: kvoncev1.Outcome_APPLIED, registry.NotApplied: kvoncev1.Outcome_NOT_APPLIED,
		registry.Refused: kvoncev1.Outcome_REFUSED, registry.Unknown: kvoncev1.Outcome_UNKNOWN,
	} {
		require.Equal(t, wire, outcomeTo(core))
	}
	for core, wire := range map[fsm.Relation]kvoncev1.Compare_Relation{
		fsm.Equal: kvoncev1.Compare_EQUAL, fsm.NotEqual: kvoncev1.Compare_NOT_EQUAL,
		fsm.Less: kvoncev1.Compare_LESS, fsm.Greater: kvoncev1.Compare_GREATER,
		fsm.LessOrEqual: kvoncev1.Compare_LESS_OR_EQUAL, fsm.GreaterOrEqual: kvoncev1.Compare_GREATER_OR_EQUAL,
	} {
		require.Equal(t, core, fsm.Relation(wire))
	}
	for core, wire := range map[inbox.Status]kvoncev1.InboxResult_Status{
		inbox.Processed: kvoncev1.InboxResult_PROCESSED, inbox.Duplicate: kvoncev1.InboxResult_DUPLICATE,
		inbox.DuplicateResultGone: kvoncev1.InboxResult_DUPLICATE_RESULT_GONE, inbox.Conflict: kvoncev1.InboxResult_CONFLICT,
		inbox.InProgressMessage: kvoncev1.InboxResult_IN_PROGRESS, inbox.StaleMessage: kvoncev1.InboxResult_STALE,
		inbox.UncertainMessage: kvoncev1.InboxResult_UNCERTAIN, inbox.CompareFailed: kvoncev1.InboxResult_COMPARE_FAILED,
		inbox.Granted: kvoncev1.InboxResult_GRANTED, inbox.Fenced: kvoncev1.InboxResult_FENCED,
		inbox.NotExtended: kvoncev1.InboxResult_NOT_EXTENDED, inbox.Abandoned: kvoncev1.InboxResult_ABANDONED,
		inbox.DeadMessage: kvoncev1.InboxResult_DEAD, inbox.Changed: kvoncev1.InboxResult_CHANGED,
	} {
		require.Equal(t, wire, kvoncev1.InboxResult_Status(core))
	}
	for core, wire := range map[access.Permission]kvoncev1.Grant_Right{
		access.Read: kvoncev1.Grant_READ, access.Write: kvoncev1.Grant_WRITE, access.Operate: kvoncev1.Grant_OPERATE, access.Administer: kvoncev1.Grant_ADMINISTER,
	} {
		require.Equal(t, wire, kvoncev1.Grant_Right(core))
	}
	require.Equal(t, access.Keys, access.Space(kvoncev1.Grant_KEYS))
	require.Equal(t, access.Messages, access.Space(kvoncev1.Grant_MESSAGES))
	for core, wire := range map[inbox.State]kvoncev1.MessageRecord_State{
		inbox.InProgress: kvoncev1.MessageRecord_IN_PROGRESS, inbox.Completed: kvoncev1.MessageRecord_COMPLETED,
		inbox.Released: kvoncev1.MessageRecord_RELEASED, inbox.Uncertain: kvoncev1.MessageRecord_UNCERTAIN,
		inbox.Stale: kvoncev1.MessageRecord_STALE, inbox.Dead: kvoncev1.MessageRecord_DEAD,
	} {
		require.Equal(t, wire, kvoncev1.MessageRecord_State(core))
	}
	for core, wire := range map[inbox.Reason]kvoncev1.DeadLetter_Reason{
		inbox.ReasonConflict: kvoncev1.DeadLetter_KEY_CONFLICT, inbox.ReasonRejected: kvoncev1.DeadLetter_REJECTED,
		inbox.ReasonResolved: kvoncev1.DeadLetter_RESOLVED,
	} {
		require.Equal(t, wire, kvoncev1.DeadLetter_Reason(core))
	}
	for core, wire := range map[inbox.Verdict]kvoncev1.Resolve_Verdict{
		inbox.WasApplied: kvoncev1.Resolve_WAS_APPLIED, inbox.WasNotApplied: kvoncev1.Resolve_WAS_NOT_APPLIED,
		inbox.GivenUp: kvoncev1.Resolve_GIVEN_UP,
	} {
		require.Equal(t, wire, kvoncev1.Resolve_Verdict(core))
	}
}

func TestRecordedFailuresKeepWordingOfEarlierReleases(t *testing.T) {
	for want, a := range map[string]fsm.Response{
		"the sum doesn't fit 64 bits":                                                     {Failure: fsm.Overflow},
		"the command has a field that can't be: ttl_ms is above 9":                        {Failure: fsm.InvalidCommand, Detail: "ttl_ms"},
		"the key is empty":                                                                {Failure: fsm.KeyEmpty},
		"the key is too long: at most 9 bytes are allowed (setting max_key_bytes)":        {Failure: fsm.KeyTooLong},
		"the value is too large: at most 9 bytes are allowed (setting max_value_bytes)":   {Failure: fsm.ValueTooLarge},
		"the transaction has too many parts: at most 9 are allowed (setting max_txn_ops)": {Failure: fsm.TxnTooLarge},
	} {
		a.Limit, a.Inbox = 9, &inbox.Response{}
		require.Equal(t, want, failureMessage(&a))
	}
	require.Equal(t, "the result overflows a 64-bit integer", failureMessage(&fsm.Response{Failure: fsm.Overflow}))
}

func TestInboxFullErrorIncludesQuotaAndRemedy(t *testing.T) {
	a := &fsm.Response{Failure: inboxFailure(inbox.Full), Limit: 10, Detail: "inbox_records"}
	require.Regexp(t, `^inbox quota exceeded \(inbox_records=10\); .*kvclient settings set`, failureMessage(a))
	a.Detail = "http_key_records"
	require.Regexp(t, `\(http_key_records=10\); .*Idempotency-Key.*kvclient settings set`, failureMessage(a))
	a.Detail = "inbox_memory_bytes"
	require.Regexp(t, `^inbox quota exceeded \(inbox_memory_bytes=10\); .*dead letters.*kvclient settings set`, failureMessage(a))
}

func TestInboxFullErrorNamesCapacityOnlyForQuotasThatItRaises(t *testing.T) {
	for _, info := range fsm.SettingInfos() {
		setting, _ := fsm.SettingByName(info.Name)
		message := failureMessage(&fsm.Response{Failure: inboxFailure(inbox.Full), Limit: 10, Detail: info.Name})
		if slices.Contains(capacity.PlannedQuotas(), setting) {
			require.Contains(t, message, "'kvclient capacity --apply'")
		} else {
			require.NotContains(t, message, "kvclient capacity")
		}
	}
}

func TestErrorForUnknownNameIncludesObjectKind(t *testing.T) {
	require.Equal(t, "no such role; see 'kvclient role list'", failureMessage(&fsm.Response{Failure: fsm.NameUnknown, Detail: "role"}))
}

func TestPermissionErrorIncludesUserName(t *testing.T) {
	out := responseToError(&permissionError{user: "anna"})
	require.Equal(t, "anna", out.GetUser())
	require.Regexp(t, "^user anna needs ", out.GetMessage())
}

func TestRejectedLocksAndEphemeralKeysNameTheRemedy(t *testing.T) {
	for field, remedy := range map[string]string{"client ttl_ms": "register with ttl=60s or less", "ephemeral": "use a session"} {
		require.Contains(t, detail(&fsm.Response{Failure: fsm.InvalidCommand, Detail: field, Limit: fsm.MaxLockTTL}), remedy)
	}
}
