package check_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// grants builds Grant operations. Each triple holds a token, a start time and an end time.
func grants(triples ...[3]int64) (ops []history.Operation) {
	for i, g := range triples {
		ops = append(ops, history.Operation{ID: uint64(i + 1), Kind: history.Grant, Key: "m", Outcome: history.Applied,
			Number: g[0], Start: g[1], End: g[2]})
	}
	return ops
}

func TestFencingTokensNeverDecrease(t *testing.T) {
	type g = [3]int64
	decreased := []string{check.FenceDecreased}
	runCases(t, []historyCase{
		{name: "increasing", ops: grants(g{1, 10, 20}, g{2, 30, 40}, g{1 << 50, 50, 60})},
		{name: "concurrent", ops: grants(g{2, 10, 30}, g{1, 20, 40})},
		{name: "decreasing", kinds: decreased, ops: grants(g{2, 10, 20}, g{1, 30, 40})},
		{name: "around a slow grant", kinds: decreased, ops: grants(g{3, 10, 20}, g{2, 5, 90}, g{1, 30, 40})},
		{name: "reused", kinds: []string{check.FenceReused}, ops: grants(g{1, 10, 30}, g{1, 20, 40})},
	}, check.Fences)
	require.Equal(t, history.Undecided, check.Fences(grants(g{1, 10, 20})).Result)
}
