package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// hiddenFlags lists the flags that kvclient accepts but omits from its shell completion. The
// offered argument holds the entries from that completion. Every read command accepts --consistent,
// even if the command does not use the flag.
func hiddenFlags(t *testing.T, n *node, offered []string) (list []string) {
	accepts := func(command string) bool {
		args := append(strings.Fields(command)[1:], "--consistent", "--help")
		r, err := n.run(within(t), n.programs.Client, step{}, args...)
		require.NoError(t, err)
		return r.Code == 0
	}
	require.False(t, accepts("kvclient auth disable"), "the check must detect an unknown flag")
	for _, entry := range offered {
		if command, reads := strings.CutSuffix(entry, " --max-age"); reads && accepts(command) {
			list = append(list, command+" --consistent")
		}
	}
	return list
}
