package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLockCommandsRejectInvalidArguments(t *testing.T) {
	for want, args := range map[string][]string{
		"NAME is empty":                {"lock", "", "--", "true"},
		"COMMAND is empty":             {"lock", "a", "--", ""},
		"missing --":                   {"lock", "a", "true"},
		"unset variable":               {"lock", "--", "echo", "true"},
		"NAME -- COMMAND":              {"lock", "a", "--"},
		"--ttl is 2m0s":                {"lock", "a", "--ttl", "2m", "--", "true"},
		"--wait is 0s":                 {"lock", "a", "--wait", "0s", "--", "true"},
		"--wait and --no-wait":         {"lock", "a", "--wait", "1s", "--no-wait", "--", "true"},
		"kvclient: NAME is empty":      {"holder", ""},
		"is not a lock key":            {"incr", "n", "--fence", "42"},
		"--fence is empty":             {"incr", "n", "--fence", ""},
		"combined with a journal":      {"put", "k", "v", "--ephemeral", "--journal", "j"},
		"at least 1s with --ephemeral": {"put", "k", "v", "--ephemeral", "--ttl", "1ms"},
	} {
		r := kvclient("", append([]string{"--endpoints", unreachableAddress}, args...)...)
		require.Equal(t, exitUsage, r.code, args)
		require.Contains(t, r.stderr, want)
	}
}
