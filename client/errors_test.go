package client

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The classify function handles every combination of code and outcome, and never claims more
// certainty than the response provides. A response is final only if it is a decision from the Raft
// log, or if its code is STALE_SEQUENCE, SEQUENCE_REUSED or UNKNOWN_CLIENT, which no retry can
// resolve.
func TestClassifyCoversEveryCodeAndOutcome(t *testing.T) {
	for number := range kvoncev1.Code_name {
		code := kvoncev1.Code(number)
		for o := range kvoncev1.Outcome_name {
			outcome := kvoncev1.Outcome(o)
			v := classify(&kvoncev1.Response{Code: code, Outcome: outcome})
			switch outcome {
			case kvoncev1.Outcome_APPLIED:
				require.Equal(t, appliedResponseGone, v, "%v %v", code, outcome)
			case kvoncev1.Outcome_NOT_APPLIED:
				require.Contains(t, []responseClass{failed, expired}, v, "%v %v", code, outcome)
				require.Equal(t, code == kvoncev1.Code_CLIENT_EXPIRED, v == expired)
			case kvoncev1.Outcome_REFUSED:
				require.Contains(t, []responseClass{rejected, nonRetryable}, v, "%v %v", code, outcome)
				require.False(t, v.final())
			default:
				require.Contains(t, []responseClass{lost, unknowable}, v, "%v %v", code, outcome)
			}
		}
	}
	withResult := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED,
		Result: &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{}}}
	require.Equal(t, appliedWithResponse, classify(withResult))
	require.Equal(t, nonRetryable, classify(&kvoncev1.Response{Code: kvoncev1.Code_UNKNOWN_COMMAND, Outcome: kvoncev1.Outcome_REFUSED}), "an upgrade takes longer than a call")
	require.Equal(t, lost, classify(&kvoncev1.Response{Code: 999, Outcome: 99}), "from a node of a later version")
	require.Equal(t, rejected, classify(&kvoncev1.Response{Code: 999, Outcome: kvoncev1.Outcome_REFUSED}))
}

// The table in the codes package refers to this package's sentinel errors by variable name. The
// names in the table must match the variables.
func TestSentinelErrorsMatchTheCodeTable(t *testing.T) {
	inTable := map[string]bool{}
	for row := range codes.Rows() {
		if row.Err != "" {
			inTable[row.Err] = true
		}
	}
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	shared, err := filepath.Glob("consume/*.go")
	require.NoError(t, err)
	files = append(files, shared...)
	declared := map[string]bool{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`(?m)^(?:var|\t)\s*(\w+) += codes\.Sentinel\("(\w+)"`).FindAllStringSubmatch(string(text), -1) {
			require.Equal(t, m[1], m[2], file)
			declared[m[1]] = true
		}
	}
	require.Equal(t, inTable, declared)
}

// For each code, errors.Is matches only the sentinel error that the table in the codes package
// lists.
func TestErrorsMatchOnlyTheirSentinel(t *testing.T) {
	for _, c := range []struct {
		code Code
		is   error
	}{
		{CodeNotFound, ErrNotFound}, {"MESSAGE_NOT_FOUND", ErrNotFound}, {"BUSY", ErrUnavailable}, {CodeNotSent, ErrUnavailable},
		{"SPAN_TOO_SHORT", ErrInvalid}, {CodeLeaseOver, ErrLeaseOver}, {"UNCERTAIN", ErrUncertain}, {"ANSWER_GONE", ErrAnswerGone},
	} {
		err := &Error{Code: c.code, Outcome: NotApplied}
		require.ErrorIs(t, err, c.is)
		require.NotErrorIs(t, err, ErrConflict)
	}
	for _, code := range []Code{"TIMEOUT", "OF_A_LATER_VERSION"} {
		err := &Error{Code: code, Outcome: NotApplied}
		require.NotErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, errors.New("from elsewhere"))
	}
}

func TestOutcomeOf(t *testing.T) {
	require.Equal(t, Applied, OutcomeOf(nil))
	require.Equal(t, Unknown, OutcomeOf(errors.New("from elsewhere")))
	require.Equal(t, Unknown, OutcomeOf(&UnresolvedError{}))
	require.Equal(t, NotApplied, OutcomeOf(&UnknownError{err: &Error{Outcome: NotApplied}}), "the outcome comes from the wrapped error")
	require.Equal(t, []string{"applied", "not_applied", "unknown"}, []string{Applied.String(), NotApplied.String(), Unknown.String()})
}

func TestErrorText(t *testing.T) {
	err := &Error{Op: "put", Code: CodeUnavailable, Outcome: NotApplied, Message: "no connection", Cause: context.DeadlineExceeded}
	require.EqualError(t, err, "put: UNAVAILABLE: no connection: context deadline exceeded (outcome not_applied)")
	require.NotErrorIs(t, err, ErrNotFound)
	require.EqualError(t, &Error{Op: "get", Code: CodeNotFound, Outcome: NotApplied}, "get: NOT_FOUND (outcome not_applied)")
}
