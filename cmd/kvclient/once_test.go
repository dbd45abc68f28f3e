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
	require.Contains(t, help, "A retry repeats any partial effects")
	require.Contains(t, help, "keys last ten years")
}

func TestShellWordQuoting(t *testing.T) {
	for word, want := range map[string]string{
		"2027-01-31T03:00": "2027-01-31T03:00", "a $b": "'a $b'", "it's": `'it'\''s'`, "\x1b[2J": "KEY", "\xff": "KEY",
	} {
		require.Equal(t, want, shellWord(word, "KEY"))
	}
}
