package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnceCommandRejectsInvalidArguments(t *testing.T) {
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"job", "", "--", "true"}, "KEY is empty"},
		{[]string{"job", " ", "--", "true"}, "KEY is empty"},
		{[]string{"", "key", "--", "true"}, "JOB is empty"},
		{[]string{"job", "key", "--", ""}, "COMMAND is empty"},
		{[]string{"job", "--", "echo", "true"}, "unset variable"},
		{[]string{"job", "two", "words", "--", "true"}, "JOB KEY -- COMMAND"},
		{[]string{"job", "key", "true"}, "missing --"},
		{[]string{"job", "key", "--"}, "JOB KEY -- COMMAND"},
		{[]string{"job", "key", "--lease", "0s", "--", "true"}, "--lease is 0s"},
		{[]string{"job", "key", "--rerunnable", "--at-most-once", "--", "true"}, "cannot be combined"},
	} {
		r := kvclient("", append([]string{"once"}, c.args...)...)
		require.Equal(t, exitUsage, r.code, c.args)
		require.Contains(t, r.stderr, c.want)
	}
}

func TestHelpForOnceCommandStatesItsLimits(t *testing.T) {
	help := kvclient("", "help", "once").stdout
	require.Contains(t, help, "it may have had side effects")
	require.Contains(t, help, "keys last ten years")
}
