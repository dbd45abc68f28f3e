package consume_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

// forgetfulStore has no records and a retention of one hour. Every attempt has the given result.
func forgetfulStore(result Attempt) Store {
	return Store{
		Consumer: "payments", Logger: slog.New(slog.DiscardHandler),
		NewTask: func(Message, Supervisor) Task { return func(context.Context) Attempt { return result } },
		CanReplay: func(_ context.Context, _ Message, age time.Duration) (bool, error) {
			return age < time.Hour, nil
		},
	}
}

func oneLetter(t *testing.T, description DeadLetterCopy) *sourcetest.Target {
	letters := sourcetest.NewTarget(t)
	letters.Publish("m", 1, Envelope{Copy: description})
	return letters
}

func recentCopy() DeadLetterCopy {
	return DeadLetterCopy{Consumer: "payments", Time: time.Now(), Reason: "no key"}
}

func TestReplayRemovesALetterOnlyIfItsMessageIsApplied(t *testing.T) {
	for want, result := range map[string]Attempt{
		"applied 1, duplicates 0, skipped 0":               attemptSucceeded,
		"applied 0, duplicates 1, skipped 0":               {Action: ActionAck},
		"applied 0, duplicates 0, skipped 1 (stale 1)":     {Action: ActionAck, Err: ErrStale},
		"applied 0, duplicates 0, skipped 1 (conflict 1)":  {Action: ActionDeadLetter, Err: ErrConflict},
		"applied 0, duplicates 0, skipped 1 (rejected 1)":  {Action: ActionDeadLetter, Err: ErrDead},
		"applied 0, duplicates 0, skipped 1 (uncertain 1)": {Action: ActionUncertain, Err: ErrUncertain},
		"applied 0, duplicates 0, skipped 1 (stopped 1)":   {Action: ActionRetry, Err: NewHeldError(Error{}, ErrStopped)},
	} {
		synctest.Test(t, func(t *testing.T) {
			letters := oneLetter(t, recentCopy())
			report, err := Replay(t.Context(), forgetfulStore(result), letters)
			require.NoError(t, err)
			require.Equal(t, want, report.String())
			require.Equal(t, len(report.Skipped) == 0, letters.Empty(), want)
		})
	}
}

func TestReplayFailsIfTheBrokerMayHaveKeptALetter(t *testing.T) {
	for _, failing := range []string{"ack", "close"} {
		synctest.Test(t, func(t *testing.T) {
			letters := oneLetter(t, recentCopy())
			letters.Fault = func(_ context.Context, call, _ string) error { return map[string]error{failing: errInjected}[call] }
			report, err := Replay(t.Context(), forgetfulStore(attemptSucceeded), letters)
			require.ErrorIs(t, err, errInjected, failing)
			require.Equal(t, 1, report.Applied)
		})
	}
}

func TestSourceStaysClosedIfTheStoreFailsItsCheck(t *testing.T) {
	s, letters := forgetfulStore(attemptSucceeded), oneLetter(t, recentCopy())
	s.Check = func(context.Context) error { return errInjected }
	require.ErrorIs(t, Run(t.Context(), s, letters), errInjected)
	_, err := Replay(t.Context(), s, letters)
	require.ErrorIs(t, err, errInjected)
	require.ErrorIs(t, Run(t.Context(), Store{}, letters), ErrInvalid)
	require.Empty(t, letters.Keys("open"))
}

func TestReplayNeedsARecordIfARecordCausedTheLetter(t *testing.T) {
	const invalid = "invalid request: the message has no key"
	for name, test := range map[string]struct {
		code   Code
		reason string
		tooOld bool
	}{
		"invalid":                      {"INVALID_ARGUMENT", invalid, false},
		"conflict in other words":      {"CONFLICT", "The key is taken.", true},
		"rejection in other words":     {"DEAD", "The message was rejected.", true},
		"uncertain in other words":     {"UNCERTAIN", "It may have been sent.", true},
		"no code, invalid":             {"", invalid, false},
		"no code, conflict":            {"", "process: CONFLICT: a different message has the same key", true},
		"no code, rejected in SQL":     {"", "sql inbox: DEAD: no such account (outcome not_applied)", true},
		"no code, uncertain":           {"", "handle: UNCERTAIN: timeout (outcome unknown)", true},
		"no code, current error text":  {"", (&Error{Op: "handle", Code: "DEAD"}).Error(), true},
		"code of an earlier failure":   {"INVALID_ARGUMENT", "process: CONFLICT: a different message", true},
		"earlier code, reason dropped": {"INVALID_ARGUMENT", "", true},
	} {
		synctest.Test(t, func(t *testing.T) {
			description := recentCopy()
			description.Code, description.Reason = test.code, test.reason
			report, err := Replay(t.Context(), forgetfulStore(attemptSucceeded), oneLetter(t, description))
			require.NoError(t, err)
			want := ReplayReport{Applied: 1, Skipped: map[SkipReason]int{}}
			if test.tooOld {
				want = ReplayReport{Skipped: map[SkipReason]int{SkipTooOld: 1}}
			}
			require.Equal(t, want, report, name)
		})
	}
}
