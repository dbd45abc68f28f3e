package typed

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRateAcceptsCommonSpellings(t *testing.T) {
	for _, text := range []string{"200", " 200 / S\r\n", "200.0/sec", "200 msg/s", "200 Messages per second", ".2k/s",
		"12,000/min", "12\u00a0000/m", "12K/minute", "720_000/h", "17.28M/day", "17.28 million per day", "2000/10s"} {
		rate, err := Rate(text)
		require.NoError(t, err, text)
		require.InDelta(t, 200, rate, 1e-9, text)
	}
}

func TestRateRejectsAmbiguousAndInvalidInput(t *testing.T) {
	for _, text := range []string{"", "0/s", "-5", "1,5/s", "0,500", "1.500/s", "200m", "200ms", "5/M", "5/month", "5/",
		"5/0s", "5/-1s", "5MB/s", "NaN", "Inf", strings.Repeat("9", 200)} {
		_, err := Rate(text)
		require.Error(t, err, text)
	}
}
