package check_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// usage returns 100 samples of each resource. The samples are constant for every resource except
// the given one.
func usage(resource string, mebibytes func(second int64) int64) (events []history.Event) {
	for second := range int64(100) {
		for _, name := range []string{history.Memory, history.DataDisk, history.ArchiveDisk} {
			e := history.Event{Type: history.Usage, Node: "n1", At: second * 1e9, Text: name, Bytes: 50 << 20}
			if name == resource {
				e.Bytes = mebibytes(second) << 20
			}
			events = append(events, e)
		}
	}
	return events
}

func TestSteadyUsageCheckerDetectsLeaks(t *testing.T) {
	for name, c := range map[string]struct {
		mebibytes func(int64) int64
		want      history.Result
	}{
		"warm-up":     {func(s int64) int64 { return 10 * min(s, 25) }, history.Pass},
		"compactions": {func(s int64) int64 { return 100 + 20*(s%5) }, history.Pass},
		"leak":        {func(s int64) int64 { return 100 + s }, history.Fail},
	} {
		for _, resource := range []string{history.Memory, history.DataDisk, history.ArchiveDisk} {
			v := check.Steady(usage(resource, c.mebibytes))
			require.Equal(t, c.want, v.Result, "%s of %s: %s", name, resource, v.Text)
		}
	}
}

func TestSteadyUsageCheckerIsUndecidedWithTooFewSamples(t *testing.T) {
	require.Equal(t, history.Undecided, check.Steady(nil).Result)
	require.Equal(t, history.Undecided, check.Steady(usage("", nil)[:30]).Result)
}
