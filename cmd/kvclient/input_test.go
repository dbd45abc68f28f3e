package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
)

// withEnv runs the program in this process. Unless env specifies otherwise, no node is reachable.
func withEnv(env []string, args ...string) result {
	return kvclientWithEnv(append(env, "KVCLIENT_ENDPOINTS="+unreachableAddress), "", args...)
}

// parseCommandLine parses a command's flags and returns the resulting app and flag set.
func parseCommandLine(t *testing.T, env []string, args ...string) (*app, *pflag.FlagSet) {
	t.Helper()
	a := &app{env: env}
	c, rest, err := a.command(args)
	require.NoError(t, err)
	fs, _ := a.flags(c)
	require.NoError(t, a.parse(fs, rest))
	return a, fs
}

func TestEndpointsAreNormalized(t *testing.T) {
	for _, typed := range []string{"127.0.0.1:4101,", " 127.0.0.1:04101 , ", ",127.0.0.1:4101"} {
		a, _ := parseCommandLine(t, nil, "get", "k", "--endpoints", typed)
		require.Equal(t, []string{"127.0.0.1:4101"}, a.endpoints, typed)
		a, _ = parseCommandLine(t, []string{"KVCLIENT_ENDPOINTS=" + typed}, "get", "k")
		require.Equal(t, []string{"127.0.0.1:4101"}, a.endpoints, typed)
	}
	r := withEnv([]string{"KVCLIENT_ENDPOINTS=http://" + unreachableAddress + "/"}, "get", "k")
	require.Equal(t, exitUsage, r.code)
	require.Contains(t, r.stderr, `KVCLIENT_ENDPOINTS: "http://`+unreachableAddress+`/" is an HTTP URL; use host:port`)
}

func TestNumericFlagParsing(t *testing.T) {
	for typed, want := range map[string]string{"010": "10", "-010": "-10", "0x10": "16", " 7": "7"} {
		_, fs := parseCommandLine(t, nil, "incr", "k", "--by="+typed)
		require.Equal(t, want, fs.Lookup("by").Value.String(), typed)
	}
	r := withEnv(nil, "incr", "k", "--by", "1,000")
	require.Equal(t, result{exitUsage, "", "kvclient: --by is \"1,000\", must be an integer that fits in 64 bits\n"}, r)
	require.Contains(t, withEnv(nil, "get", "k", "--timeout", "5").stderr, `--timeout is "5", must be a duration with a unit`)
}

// An empty environment variable counts as unset. A script can accidentally create an empty variable
// by copying an unset one.
func TestEmptyEnvironmentVariablesAreIgnored(t *testing.T) {
	var env []string
	for _, name := range envFlags {
		env = append(env, (&cli.Environment{Prefix: "KVCLIENT_"}).Variable(name)+"=")
	}
	a, fs := parseCommandLine(t, env, "get", "k")
	require.Equal(t, client.DefaultEndpoints, a.endpoints)
	require.Equal(t, 5*time.Second, a.timeout)
	require.Equal(t, "linearizable", fs.Lookup("consistency").Value.String())
}

// An exported environment variable must not change what a command does, for example by turning the
// deletion of one key into the deletion of a range.
func TestCommandSpecificEnvironmentVariablesAreRejected(t *testing.T) {
	for variable, args := range map[string]string{
		"KVCLIENT_PREFIX": "delete a", "KVCLIENT_TTL": "put k v", "KVCLIENT_BY": "incr k", "KVCLIENT_APPLIED": "inbox resolve c k", "KVCLIENT_LIMIT": "list",
	} {
		r := withEnv([]string{variable + "=1"}, strings.Fields(args)...)
		require.Equal(t, exitUsage, r.code, variable)
		require.Contains(t, r.stderr, variable+" is not supported as an environment variable; unset it and use --", variable)
	}
	_, fs := parseCommandLine(t, []string{"KVCLIENT_PREFIX=true", "KVCLIENT_SERVICE_HOST=10.0.0.1"}, "delete", "a", "--prefix=false")
	require.Equal(t, "false", fs.Lookup("prefix").Value.String(), "a flag wins")
	a, _ := parseCommandLine(t, []string{"KVCLIENT_JOURNAL=order-17", "KVCLIENT_TIMEOUT=1m"}, "incr", "k")
	require.Equal(t, "order-17", a.journal)
	require.Equal(t, time.Minute, a.timeout)
}

func TestFlagsMayAppearAnywhere(t *testing.T) {
	for _, typed := range []string{
		"inbox --endpoints h:1 list c --limit 3 --state dead", "--endpoints h:1 inbox list --limit 3 c --state dead",
		"--state dead --limit 3 inbox --endpoints h:1 list c", "inbox --state=dead --limit=3 --endpoints=h:1 list c",
	} {
		a, fs := parseCommandLine(t, nil, strings.Fields(typed)...)
		require.Equal(t, []string{"h:1"}, a.endpoints, typed)
		require.Equal(t, []string{"c"}, fs.Args(), typed)
		require.Equal(t, "3 dead", fs.Lookup("limit").Value.String()+" "+fs.Lookup("state").Value.String(), typed)
	}
}

// Each flag must take a value in all commands or in none. Otherwise the parser cannot find the
// command name among the flags.
func TestFlagsWithSameNameHaveSameSyntax(t *testing.T) {
	a := &app{}
	all := a.allFlags()
	for _, c := range allCommands() {
		fs, _ := a.flags(c)
		fs.VisitAll(func(f *pflag.Flag) {
			if c == watchCommand && f.Name == "count" {
				return // see TestCountMayPrecedeListAndWatch
			}
			require.Equal(t, all.Lookup(f.Name).NoOptDefVal, f.NoOptDefVal, "%s --%s", c.name, f.Name)
			require.Equal(t, all.Lookup(f.Name).Shorthand, f.Shorthand, "%s --%s", c.name, f.Name)
		})
	}
}

func TestCountMayPrecedeListAndWatch(t *testing.T) {
	for line, want := range map[string]string{
		"--count 1 watch list":     "watch --count 1 list",
		"--count=1 watch k":        "watch --count=1 k",
		"--count list watch":       "list --count watch",
		"--count --limit 5 list a": "list --count --limit 5 a",
	} {
		c, args, err := new(app).command(strings.Fields(line))
		require.NoError(t, err, line)
		require.Equal(t, want, c.name+" "+strings.Join(args, " "))
	}
}

// Windows editors add a byte order mark, and echo without arguments writes only a newline.
func TestReadTxnAcceptsByteOrderMarkAndBlankInput(t *testing.T) {
	const text = `{"then":[{"put":{"key":"a","value":"é"}}]}`
	for name, input := range map[string]string{"plain": text, "marked": "\ufeff" + text + "\r\n"} {
		txn, err := (&app{stdin: strings.NewReader(input)}).readTxn("")
		require.NoError(t, err, name)
		require.Equal(t, "é", string(txn.GetThenOps()[0].GetPut().GetValue()), name)
	}
	for _, input := range []string{"", "\n", " \r\n", "\ufeff"} {
		txn, err := (&app{stdin: strings.NewReader(input)}).readTxn("")
		require.NoError(t, err, "%q", input)
		require.Nil(t, txn, "%q", input)
	}
	require.Equal(t, exitUsage, kvclient("\n", "txn").code, "txn requires a transaction")
}

// fullDisk is a writer whose writes always fail.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left") }

func TestFailureToWriteOutputIsAnError(t *testing.T) {
	for _, args := range []string{"help", "version", "get --help", "completion bash", "-o json version"} {
		var errs bytes.Buffer
		a := &app{args: strings.Fields(args), stdout: &cli.Output{Writer: fullDisk{}}, stderr: &errs}
		require.Equal(t, exitOther, a.run(context.Background()), args)
		require.Contains(t, errs.String(), "standard output: no space left", args)
	}
}

// slowReader simulates a slow consumer of the output: each Write blocks for this duration.
type slowReader time.Duration

func (d slowReader) Write(p []byte) (int, error) { time.Sleep(time.Duration(d)); return len(p), nil }

// --timeout limits only the wait for the cluster, not the time spent blocked on writing output.
func TestSlowOutputDoesNotCountTowardsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &app{stdout: &cli.Output{Writer: slowReader(7 * time.Second)}, watchdog: watchdog.New(t.Context(), 5*time.Second)}
		defer a.watchdog.End()
		for range 4 {
			time.Sleep(time.Second) // simulates waiting for the cluster
			require.NoError(t, a.watchdog.Err())
			a.print("a page")
		}
		time.Sleep(time.Second - 1)
		synctest.Wait()
		require.NoError(t, a.watchdog.Err())
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		require.ErrorIs(t, context.Cause(a.watchdog), context.DeadlineExceeded)
	})
}

// A value is printed byte for byte, except that a newline is added on a terminal so that the prompt
// starts on its own line.
func TestValueGetsNewlineOnlyOnTerminal(t *testing.T) {
	require.Equal(t, "olá", (&app{stdout: &cli.Output{Writer: io.Discard}}).formatValue([]byte("olá")))
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip("cannot create a pseudo-terminal: ", err)
	}
	defer func() { require.NoError(t, terminal.Close()) }()
	require.Equal(t, "olá\n", (&app{stdout: &cli.Output{Writer: terminal}}).formatValue([]byte("olá")))
}
