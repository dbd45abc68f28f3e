package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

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
