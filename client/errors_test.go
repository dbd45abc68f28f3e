package client

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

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
