package table

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNumbersHaveAboutThreeSignificantDigits(t *testing.T) {
	for want, value := range map[string]float64{
		"12346": 12345.6, "12.3": 12.34, "1.23": 1.234, "0.00042": 0.000423, "3": 3, "-12.3": -12.34,
		"-": math.NaN(), "timed out": Never,
	} {
		require.Equal(t, want, Number(value))
	}
}

func TestRatioIsTheQuotientOfMediansWithTheRangeOfPairedRounds(t *testing.T) {
	require.Equal(t, "2 (0.50 to 6)", RatioOfMedians(Series{10, 20, 30}, Series{10, 40, 5}))
	require.Equal(t, "2", RatioOfMedians(Series{10, 20, 30}, Series{10}), "the rounds cannot be paired")
	require.Equal(t, "2", RatioOfMedians(Series{10, 20, 30}, Series{0, 10, 20}), "one round has no ratio")
	require.Equal(t, "-", RatioOfMedians(Series{10}, Series{0}))
	require.Equal(t, "-", RatioOfMedians(Series{10}, nil))
}

func TestComparisonCountsATimeoutAsTheSlowestRound(t *testing.T) {
	c := Comparison{Systems: []string{"direct", "proxied", "etcd"}, Baseline: "etcd"}
	for system, rounds := range map[string]Series{"direct": {1, Never, 3}, "proxied": {Never}, "etcd": {2}} {
		for _, seconds := range rounds {
			c.Add(system, "Recovery (s)", seconds)
		}
	}
	require.Equal(t, `| Measurement | direct | proxied | etcd | direct / etcd | proxied / etcd |
|---|---|---|---|---|---|
| Recovery (s) | 3 (1 to timed out) | timed out | 2 | 1.50 | timed out |
`, c.Table().String())
}

func TestComparisonWithoutItsBaselineHasNoRatios(t *testing.T) {
	c := Comparison{Systems: []string{"direct"}, Baseline: "etcd"}
	c.Add("direct", "Elections", 1)
	require.Equal(t, "| Measurement | direct |\n|---|---|\n| Elections | 1 |\n", c.Table().String())
}
