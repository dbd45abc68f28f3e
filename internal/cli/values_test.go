package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestUnitSuffixesWorkInFlagsFilesAndEnvironment(t *testing.T) {
	for source, set := range map[string]func(o *options, flag, text string) error{
		"flag": func(o *options, flag, text string) error { return Parse(o.FlagSet, []string{"--" + flag + "=" + text}) },
		"file": func(o *options, flag, text string) error { return FillFile(o.FlagSet, fileWith(t, flag+": "+text)) },
		"environment": func(o *options, flag, text string) error {
			var e Environment
			e.Variables = []string{e.Variable(flag) + "=" + text}
			return e.Fill(o.FlagSet)
		},
	} {
		o := newOptions()
		Size(o.FlagSet, "limit", "by")
		Enum(o.FlagSet, "text", "wal", "boltdb")
		require.ErrorContains(t, set(o, "text", "bolt"), `is "bolt", must be wal or boltdb`, source)
		require.ErrorContains(t, set(o, "by", "8388608TiB"), "fits in 64 bits", source)
		for flag, text := range map[string]string{"limit": "8GiB", "max-wait": "1d12h", "prefix": "tRUE", "text": "BoltDB"} {
			require.NoError(t, set(o, flag, text), source)
		}
		require.Equal(t, []any{uint64(8 << 30), 36 * time.Hour, true, "boltdb"}, []any{o.limit, o.wait, o.prefix, o.text})
	}
}

func TestSimilarNameIsSuggestedForTypo(t *testing.T) {
	names := []string{"put", "get", "delete", "status", "snapshot"}
	for word, want := range map[string]string{"gte": "get", "PUT": "put", "del": "delete", "stats": "status"} {
		require.Equal(t, "; did you mean "+want+"?", Suggest(word, names...))
	}
	for _, word := range []string{"", "s", "fly"} {
		require.Empty(t, Suggest(word, names...), word)
	}
}
