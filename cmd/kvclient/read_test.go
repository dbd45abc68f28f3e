package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConsistentFlagIsOfferedOnlyByCommandsThatListKeys(t *testing.T) {
	var offering, accepting []string
	for _, c := range allCommands() {
		fs, _ := new(app).flags(c)
		if fs.Lookup("consistent") != nil {
			accepting = append(accepting, c.name)
		}
		completions := kvclient("", slices.Concat([]string{completeWord}, strings.Fields(c.name), []string{"--"})...).stdout
		completed := strings.Contains(completions, "--consistent\n")
		require.Equal(t, completed, strings.Contains(fs.FlagUsages(), "--consistent"), c.name)
		if completed {
			offering = append(offering, c.name)
		}
	}
	require.Equal(t, []string{"get", "list"}, offering)
	require.Subset(t, accepting, []string{"auth status", "bench get", "bench mixed"})
}
