package cli

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

// options has one flag of each type.
type options struct {
	*pflag.FlagSet
	n      int
	by     int64
	limit  uint64
	wait   time.Duration
	list   []string
	text   string
	prefix bool
}

func newOptions() *options {
	o := &options{FlagSet: NewFlagSet("test")}
	o.IntVar(&o.n, "n", 0, "")
	o.Int64Var(&o.by, "by", 0, "")
	o.Uint64Var(&o.limit, "limit", 0, "")
	o.DurationVar(&o.wait, "max-wait", 0, "")
	o.StringSliceVar(&o.list, "list", []string{"default"}, "")
	o.StringVarP(&o.text, "text", "t", "", "")
	o.BoolVar(&o.prefix, "prefix", false, "")
	return o
}

// Flags and environment variables are parsed in the same way.
func TestFlagsAndEnvironmentVariablesParseAlike(t *testing.T) {
	for name, read := range map[string]func(o *options, flag, typed string) error{
		"flag": func(o *options, flag, typed string) error { return Parse(o.FlagSet, []string{"--" + flag, typed}) },
		"variable": func(o *options, flag, typed string) error {
			e := Environment{Prefix: "TEST_"}
			e.Variables = []string{"OTHER=1", e.Variable(flag) + "=" + typed}
			return e.Fill(o.FlagSet)
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := newOptions()
			for flag, typed := range map[string]string{"n": "056534", "by": "-010", "limit": " 0x10", "max-wait": "1m 30s", "list": "a, b ,", "text": " 010, "} {
				require.NoError(t, read(o, flag, typed), flag)
			}
			require.Equal(t, []any{56534, int64(-10), uint64(16), 90 * time.Second, []string{"a", "b"}, " 010, "}, []any{o.n, o.by, o.limit, o.wait, o.list, o.text})
			for flag, want := range map[string]string{"n": "an integer", "limit": "non-negative", "max-wait": "with a unit"} {
				require.ErrorContains(t, read(newOptions(), flag, "-x"), want)
			}
			require.ErrorContains(t, read(newOptions(), "by", "9223372036854775808"), "fits in 64 bits")
		})
	}
}

func TestEnvironmentVariablesSetOnlyUnsetFlags(t *testing.T) {
	e := Environment{Prefix: "TEST_", Variables: []string{"TEST_N=5", "TEST_LIST=", "TEST_TEXT=variable", "TEST_HOST=10.0.0.1", "test_by=3"}}
	o := newOptions()
	require.NoError(t, Parse(o.FlagSet, []string{"-t", "flag"}))
	require.NoError(t, e.Fill(o.FlagSet))
	require.Equal(t, []any{5, []string{"default"}, "flag", int64(0)}, []any{o.n, o.list, o.text, o.by})
	require.Equal(t, "TEST_N", Where(o.FlagSet, "n"))
	require.Equal(t, "--text", Where(o.FlagSet, "text"))

	e.Only = []string{"text"}
	require.EqualError(t, e.Fill(newOptions().FlagSet), "TEST_N is not supported as an environment variable; unset it and use --n")
}

func TestFlagsMayPrecedeTheCommand(t *testing.T) {
	for typed, want := range map[string]string{
		"put a":                    "put a",
		"--n 3 put a":              "put --n 3 a",
		"-t x --prefix put -- -5":  "put -t x --prefix -- -5",
		"--n=x put --unknown a b ": "put --n=x --unknown a b",
		"--version":                "version",
		"-t x --version --n 3":     "version -t x --n 3",
		"-t --version":             "",
		"put --version":            "put --version",
		"--n 3":                    "",
		"":                         "",
	} {
		got, err := CommandFirst(newOptions().FlagSet, strings.Fields(typed))
		require.NoError(t, err, typed)
		require.Equal(t, want, strings.Join(got, " "), typed)
	}
	_, err := CommandFirst(newOptions().FlagSet, []string{"--unknown", "put"})
	require.ErrorContains(t, err, "--unknown")
	_, err = CommandFirst(newOptions().FlagSet, []string{"--help", "put"})
	require.ErrorIs(t, err, pflag.ErrHelp)
}

// failingWriter accepts a fixed number of writes and then fails.
type failingWriter struct{ left int }

var errFull = errors.New("no space left")

func (b *failingWriter) Write(p []byte) (int, error) {
	if b.left--; b.left < 0 {
		return 0, errFull
	}
	return len(p), nil
}

func TestOutputStopsWritingAfterFirstError(t *testing.T) {
	w := &failingWriter{left: 1}
	o := &Output{Writer: w}
	o.Printf("%s", "first")
	require.NoError(t, o.Err())
	o.Printf("second")
	require.ErrorIs(t, o.Err(), errFull)
	w.left = 1
	o.Printf("a text with a hole helps nobody")
	require.ErrorIs(t, o.Err(), errFull)
	require.Equal(t, 1, w.left)
}
