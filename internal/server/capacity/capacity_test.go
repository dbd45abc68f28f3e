package capacity

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func TestManualStatesTheConstants(t *testing.T) {
	page := doctest.Read(t, "docs/operations/capacity.md")
	for _, text := range []string{
		fmt.Sprintf("archive = records × %v bytes", recordDisk),
		fmt.Sprintf("= %v MB + %v × resident data + records × %v bytes", baseMemory/1e6, residentMemory, recordMemory),
		fmt.Sprintf("= %v GB + %v × resident data + %v × archive", baseDisk/1e9, residentDisk, garbageAllowance),
		fmt.Sprintf("filters take %v bytes", recordFilter),
		fmt.Sprintf("| measured | up to %v million", MeasuredRecords/1e6),
		fmt.Sprintf("| emulated | up to %v billion", EmulatedRecords/1e9),
	} {
		require.Contains(t, page, text)
	}
}

func TestResultsAndLongKeysTakeTheirFullSize(t *testing.T) {
	w := Workload{PerSecond: 10, Retention: 1000 * time.Second, KeyBytes: TypicalKeyBytes}
	plain := w.Plan().Disk
	w.ResultBytes = 500
	require.InDelta(t, garbageAllowance*5e6, w.Plan().Disk-plain, 1)
	w.ResultRetention = 100 * time.Second
	require.InDelta(t, garbageAllowance*5e5, w.Plan().Disk-plain, 1)
	w.KeyBytes += 50
	require.InDelta(t, garbageAllowance*1e6, w.Plan().Disk-plain, 1)
}

func TestTwoBillionRecordsFitOneCluster(t *testing.T) {
	w := Workload{PerSecond: 2000, Retention: 1e6 * time.Second}
	require.EqualValues(t, 1, w.Plan().Clusters())
	w.ResultBytes = 4096
	require.EqualValues(t, 2, w.Plan().Clusters(), "inbox_bytes is a limit too")
}

func TestRoundingKeepsTwoDigits(t *testing.T) {
	for n, want := range map[float64][2]float64{0: {0, 0}, 9.92: {9.9, 10}, 99: {99, 99}, 101: {100, 110},
		1200: {1200, 1200}, 1_209_600_000: {1.2e9, 1.3e9}} {
		require.Equal(t, want, [2]float64{RoundDown(n), RoundUp(n)})
	}
}
