package breadth

import (
	"context"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

func TestFlagsSelectRowsAndInterfaces(t *testing.T) {
	r, err := parse([]string{"-interfaces=python,go", "-rows=txn-*,idle"})
	require.NoError(t, err)
	require.Equal(t, []string{"txn-2", "txn-100", "idle"}, r.rows)
	require.Len(t, r.interfaces, 2)

	_, err = parse([]string{"-rows=put,putt"})
	require.ErrorContains(t, err, `-rows has "putt"`)
}

func TestEveryRowRunsThroughTheInterfacesThatItNames(t *testing.T) {
	names := map[string]bool{}
	for _, o := range slices.Concat(operationGroups...) {
		require.False(t, names[o.name], "%s occurs twice", o.name)
		names[o.name] = true
		var through []string
		for _, i := range clientInterfaces {
			if o.runsThrough(i) {
				through = append(through, i.name)
			}
		}
		require.NotEmpty(t, through, o.name)
		require.Subset(t, through, o.only, o.name)
	}
}

func TestAlternatesAndComparesWithinEachRound(t *testing.T) {
	r := &benchmark{rounds: 3}
	latencies := [2][]float64{{1, 30, 8}, {2, 10, 4}}
	clientCPU := [2][]float64{{1, 2, 9}, {4, 1, 3}} // The ratio of the medians would be 0.67.
	var order []int
	require.NoError(t, r.alternate(operationGroups[0][0], "Go", func(system int) (sample, error) {
		round := len(order) / 2
		order = append(order, system)
		return sample{latencies[system][round], clientCPU[system][round], math.NaN()}, nil
	}))
	require.Equal(t, []int{0, 1, 1, 0, 0, 1}, order)
	require.Contains(t, r.cells.details().String(),
		"| Put | Go | 8 / 4 | 2 (0.50 to 3) | 2 / 3 | 2 (0.25 to 3) | - | - |\n")
	require.Contains(t, r.cells.summary().String(), "| Operation | Go |\n|---|---|\n| Put | 2 / 2 / - |\n")
}

func TestCountsTheCPUTimeOfCommandsInsteadOfTheirDriver(t *testing.T) {
	used := usage{Report: protocol.Report{Calls: 10, MedianSeconds: 0.5}, driverCPU: time.Second, nodeCPU: 2 * time.Second}
	require.Equal(t, sample{latency: 500, clientCPU: 100, totalCPU: 300}, used.perCall(operation{}))
	used.CommandCPUSeconds = 4
	require.Equal(t, sample{latency: 500, clientCPU: 400, totalCPU: 600}, used.perCall(operation{}))
}

// versionedKey is a store that has only a version.
type versionedKey struct {
	cluster.Store
	writes int64
}

func (k *versionedKey) Version(context.Context, string) (int64, error) { return k.writes, nil }

func TestRejectsWritesThatWereNotApplied(t *testing.T) {
	k := &versionedKey{writes: 7}
	applyTwoAndReport := func(calls int) error {
		return expectWrites(t.Context(), k, "key", func() (int, error) {
			k.writes += 2
			return calls, nil
		})
	}
	require.NoError(t, applyTwoAndReport(2))
	require.EqualError(t, applyTwoAndReport(3), "the driver reported 3 writes, but the cluster applied 2")
}
