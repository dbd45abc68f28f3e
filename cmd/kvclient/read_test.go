package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConsistentFlagIsAcceptedOnlyByCommandsThatListKeys(t *testing.T) {
	var accepting []string
	for _, c := range allCommands() {
		if fs, _ := new(app).flags(c); fs.Lookup("consistent") != nil {
			accepting = append(accepting, c.name)
		}
	}
	require.Equal(t, []string{"get", "list"}, accepting)
}
