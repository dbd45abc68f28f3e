package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

func TestKeyListEncodings(t *testing.T) {
	for name, text := range map[string]string{
		"LF":                 "a\né\tv1\n",
		"no final newline":   "a\né\tv1",
		"CRLF and BOM":       "\ufeffa\r\né\tv1\r\n",
		"CR":                 "a\ré\tv1\r",
		"blank lines":        "\n \na\n\t\né\tv1 \n\n",
		"concatenated files": "\ufeffa\n\ufeffa\né\tv1\n",
		"quoted":             `"a"` + "\n" + `"\u00e9"` + "\t\"v1\"\n",
		"UTF-16 LE":          "\xff\xfea\x00\r\x00\n\x00\xe9\x00\t\x00v\x001\x00",
		"UTF-16 BE":          "\xfe\xff\x00a\x00\n\x00\xe9\x00\t\x00v\x001",
	} {
		keys, err := parseKeyList([]byte(text))
		require.NoError(t, err, name)
		require.Equal(t, []client.MessageRef{{Key: "a"}, {Key: "é", Version: "v1"}}, keys, name)
	}
}

func TestAmbiguousKeyListsAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"\r\n":                     "has no keys",
		"a\r\nb \r\n":              `line 2, "b ": the key starts or ends with a space`,
		"a\t\n":                    "version after the tab is empty",
		"\tv1\n":                   "key is empty",
		`""`:                       "key is empty",
		`"a`:                       "quoted key is invalid",
		"caf\xe9\n":                "save the file as UTF-8",
		"a\x00\n\x00":              "save the file as UTF-8",
		"\xff\xfea\x00\x00\xd8":    "UTF-16 text is malformed",
		"\xff\xfea\x00b":           "UTF-16 text is malformed",
		"a\tuncertain\t1h\t2\t-\n": "more than two columns",
	} {
		_, err := parseKeyList([]byte(text))
		require.ErrorContains(t, err, want, "%q", text)
	}
}

func TestPrintedKeyListIsReadBackUnchanged(t *testing.T) {
	want := []client.MessageRef{{Key: "a b"}, {Key: "a ", Version: "v1"}, {Key: " "}, {Key: `"q"`}, {Key: "\xff\t\n"}, {Key: "\ufeffa"}, {Key: "#,;"}}
	var out strings.Builder
	a := &app{stdout: &cli.Output{Writer: &out}}
	require.NoError(t, printKeyList(a, sequence(want...), func(r *client.MessageRef) client.MessageRef { return *r }))
	got, err := parseKeyList([]byte(out.String()))
	require.NoError(t, err)
	require.Equal(t, want, got)
}
