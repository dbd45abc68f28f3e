package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCommandLineMistakesProduceSuggestions(t *testing.T) {
	for line, want := range map[string]string{
		"stauts": "status", "help stauts": "status", "set k v": "put", "auth enabel --user x": "enable",
		"user add anna": "set", "member promot n4": "promote", "settings lsit": "list", "get k --prefx": "--prefix",
		"settings set max_value_byte=1MiB": "max_value_bytes", "role set r --operate false": "--operate=false",
	} {
		r := kvclient("", strings.Fields(line)...)
		require.Equal(t, exitUsage, r.code, line)
		require.Contains(t, r.stderr, "did you mean "+want+"?", line)
	}
}

func TestVersionFlagAndCaseInsensitiveOutputFormat(t *testing.T) {
	require.Equal(t, kvclient("", "version"), kvclient("", "--version"))
	for _, flag := range []string{"--output=JSON", "--json"} {
		require.Contains(t, kvclient("", "--version", flag).stdout, `{"version":`)
		require.Contains(t, kvclient("", "fly", flag).stderr, `{"error":`)
	}
}

func TestSyntaxErrorsShowUsageAndExamples(t *testing.T) {
	for line, example := range map[string]string{
		"list --prefix s/": "list session/", "incr a -3": "--by -3", "incr a 3": "--by -3", "cas k a b": "--expect",
		"txn {}": "| kvclient txn", "member add n4 a:1": "member add n4=", "put k v --tll 1s": "--ttl 10m",
	} {
		args := strings.Fields(line)
		r := kvclient("", args...)
		require.Equal(t, exitUsage, r.code, line)
		require.Contains(t, r.stderr, "\nUsage: kvclient "+args[0], line)
		require.Contains(t, r.stderr, example, line)
		require.NotContains(t, r.stderr, "?;", line)
		require.NotContains(t, kvclient("", append(args, "--json")...).stderr, "Usage:", line)
	}
}

func TestErrorsIncludeTheCommandName(t *testing.T) {
	t.Parallel()
	require.Contains(t, kvclient("", "list").stderr, "kvclient: list: UNAVAILABLE")
	require.Contains(t, kvclient("", "user", "set", "anna").stderr, "kvclient: user set: UNAVAILABLE")
}
