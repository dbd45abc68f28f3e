package typed

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestListParsing(t *testing.T) {
	for text, want := range map[string][]string{
		"":               nil,
		" , ":            nil,
		"a":              {"a"},
		"a,b":            {"a", "b"},
		" a , b,\tc\n,,": {"a", "b", "c"},
		"a b":            {"a b"},
	} {
		require.Equal(t, want, List(text), "%q", text)
	}
}

func TestNameValuePairParsing(t *testing.T) {
	for text, want := range map[string][2]string{"n1=a:1": {"n1", "a:1"}, " n1 = a:1 ": {"n1", "a:1"}, "n1=": {"n1", ""}, "a=b=c": {"a", "b=c"}} {
		name, value, ok := Pair(text)
		require.True(t, ok, text)
		require.Equal(t, want, [2]string{name, value})
	}
	for _, text := range []string{"", "n1", "=a", " =a"} {
		_, _, ok := Pair(text)
		require.False(t, ok, text)
	}
}

func TestNumberParsing(t *testing.T) {
	for text, want := range map[string]uint64{
		"0": 0, "000": 0, "010": 10, "08": 8, "056534": 56534, " 7 ": 7, "0x10": 16, "0X1f": 31, "0o17": 15, "0b101": 5, "1_000": 1000, "0_010": 10,
		"0018446744073709551615": 1<<64 - 1,
	} {
		n, err := Uint(text)
		require.NoError(t, err, text)
		require.Equal(t, want, n, text)
	}
	for _, text := range []string{"", "-1", "00x10", "1,000", "1e3", "ten", "0x", "18446744073709551616"} {
		_, err := Uint(text)
		require.Error(t, err, text)
	}
	require.Equal(t, "-10", Number("-010"))
}

func TestAddressParsing(t *testing.T) {
	for text, want := range map[string]string{
		"127.0.0.1:4101": "127.0.0.1:4101", " localhost:04101 ": "localhost:4101", "[::1]:4101": "[::1]:4101", ":4101": ":4101",
	} {
		a, err := Address(text)
		require.NoError(t, err, text)
		require.Equal(t, want, a)
	}
	for text, want := range map[string]string{
		"":                       "expected host:port",
		"localhost":              "expected host:port",
		"::1:4101":               "in brackets",
		"http://127.0.0.1:4301/": "without a scheme",
		"127.0.0.1:4301/":        "expected host:port",
		"a b:1":                  "expected host:port",
		"a:0":                    "1 to 65535",
		"a:65536":                "1 to 65535",
		"a:http":                 "1 to 65535",
		"a:":                     "1 to 65535",
	} {
		_, err := Address(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestEndpointParsing(t *testing.T) {
	got, err := Endpoints("a:1, b:2,", "", " dns:///c ", "unix:///run/kvonce.sock")
	require.NoError(t, err)
	require.Equal(t, []string{"a:1", "b:2", "dns:///c", "unix:///run/kvonce.sock"}, got)
	for _, text := range []string{"http://127.0.0.1:4301/", "HTTPS://a:1", "a:1,http://b:2"} {
		_, err := Endpoints(text)
		require.ErrorContains(t, err, "is an HTTP URL; use host:port")
	}
}
