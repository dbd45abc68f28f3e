package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// result is the exit code and output of one kvclient run.
type result struct {
	code           int
	stdout, stderr string
}

// kvclient runs the program in-process. No node is reachable unless args specify other endpoints.
func kvclient(stdin string, args ...string) result {
	return kvclientWithEnv([]string{"KVCLIENT_ENDPOINTS=" + unreachableAddress, "KVCLIENT_TIMEOUT=300ms"}, stdin, args...)
}

// kvclientWithEnv runs the program in-process with the given environment.
func kvclientWithEnv(env []string, stdin string, args ...string) result {
	var out, errs bytes.Buffer
	a := &app{args: args, env: env, stdin: strings.NewReader(stdin), stdout: &cli.Output{Writer: &out}, stderr: &errs}
	return result{a.run(context.Background()), out.String(), errs.String()}
}

func TestUsageErrorsSendNothing(t *testing.T) {
	for _, c := range []struct {
		stdin string
		args  []string
		want  string
	}{
		{"", nil, "missing command"},
		{"", []string{"fly"}, `unknown command "fly"`},
		{"", []string{"put"}, "takes the arguments KEY [VALUE]"},
		{"", []string{"put", "a", "b", "c"}, "takes the arguments KEY [VALUE]"},
		{"", []string{"put", "", "b"}, "KEY is empty"},
		{"", []string{"put", "a", "b", "--ttl", "-1s"}, "--ttl is -1s"},
		{"", []string{"put", "a", "b", "--nope"}, "--nope"},
		{"", []string{"get", ""}, "KEY is empty"},
		{"", []string{"get", "a", "--consistency", "eventual"}, "--consistency is"},
		{"", []string{"get", "a", "--max-age", "1s"}, "--max-age requires"},
		{"", []string{"list", "--count", "--values"}, "--count cannot be combined with --values"},
		{"", []string{"delete", "--prefix", ""}, "KEY is empty"},
		{"", []string{"incr", "a", "--by", "x"}, "--by"},
		{"", []string{"incr", "a", "5"}, "see 'kvclient help incr'"},
		{"", []string{"incr", "a", "-5"}, "see 'kvclient help incr'"},
		{"", []string{"incr", "a", "--journal", ""}, "--journal is empty"},
		{"", []string{"append", "a"}, "takes the arguments KEY SUFFIX"},
		{"", []string{"cas", "a", "b"}, "exactly one of"},
		{"", []string{"cas", "a", "b", "--absent", "--expect", "c"}, "exactly one of"},
		{"not json", []string{"txn"}, "is not a valid transaction"},
		{`{"then":[{}]}`, []string{"txn"}, "then[0] must have exactly one of"},
		{`{"compare":[{"key":"a"}]}`, []string{"txn"}, "compare[0] must have exactly one of value"},
		{`{"compare":[{"key":"a","version":1,"op":"~"}]}`, []string{"txn"}, "compare[0].op must be one of"},
		{`{"then":[{"join_lock":{"name":"a"}}]}`, []string{"txn"}, "'kvclient lock'"},
		{`{"else":[{"put":{"key":"a","value":"","ephemeral":true}}]}`, []string{"txn"}, "'kvclient put --ephemeral'"},
		{`{"unknown":1}`, []string{"txn"}, `has an unknown field "unknown"`},
		{" \n", []string{"txn"}, "standard input is empty"},
		{"", []string{"member", "fly"}, `unknown command "member fly"`},
		{"", []string{"member", "add", "n4"}, "must be ID=HOST:PORT"},
		{"", []string{"member", "remove"}, "takes one of"},
		{"", []string{"settings", "set"}, "settings takes"},
		{"", []string{"settings", "set", "window=x"}, `window is "x", must be a non-negative integer`},
		{"", []string{"settings", "set", "window=1", "window=2"}, "window is given twice"},
		{"", []string{"drill", "--workers", "0"}, "--workers is 0"},
		{"", []string{"drill", "--ops", "0"}, "--ops is 0"},
		{"", []string{"get", "a", "--endpoints", "http://" + unreachableAddress}, "is an HTTP URL; use host:port"},
		{"", []string{"get", "a", "--endpoints", "localhost"}, "expected host:port"},
		{"", []string{"get", "a", "--endpoints", "localhost:99999"}, "1 to 65535"},
		{"", []string{"get", "a", "--endpoints", "localhost:0"}, "1 to 65535"},
		{"", []string{"get", "a", "--endpoints", " , "}, "no address given"},
		{"", []string{"get", "a", "--timeout", "0s"}, "--timeout is 0s"},
		{"", []string{"get", "a", "-o", "xml"}, `--output is "xml"`},
	} {
		t.Run(strings.Join(c.args, " "), func(t *testing.T) {
			r := kvclient(c.stdin, c.args...)
			require.Equal(t, exitUsage, r.code, r.stderr)
			require.Contains(t, r.stderr, c.want)
			require.Empty(t, r.stdout)
		})
	}
}

func TestExitCodeIsUnavailableWhenNoNodeIsReachable(t *testing.T) {
	for _, args := range [][]string{{"put", "a", "b"}, {"get", "a"}, {"incr", "a"}, {"list"}, {"delete", "a"}, {"status"}, {"clients"}, {"member", "list"}} {
		t.Run(args[0], func(t *testing.T) {
			t.Parallel()
			begin := time.Now()
			r := kvclient("", args...)
			require.Equal(t, exitUnavailable, r.code, r.stderr)
			require.Less(t, time.Since(begin), 5*time.Second)
		})
	}
}

func TestStatusReportsWhyNodeIsUnreachable(t *testing.T) {
	require.Contains(t, kvclient("", "status").stdout, "\n"+unreachableAddress+" is unreachable: dial tcp "+unreachableAddress+": ")
}

func TestErrorsAsJSON(t *testing.T) {
	t.Parallel()
	r := kvclient("", "put", "a", "b", "-o", "json")
	require.Equal(t, exitUnavailable, r.code)
	var e struct {
		Error struct{ Code, Outcome, Message string }
	}
	require.NoError(t, json.Unmarshal([]byte(r.stderr), &e), r.stderr)
	require.Equal(t, "not_applied", e.Error.Outcome)
	require.NotEmpty(t, e.Error.Code)
	require.NotEmpty(t, e.Error.Message)
}

// Usage errors are printed as JSON wherever the output flag appears and whatever else is wrong with
// the command line.
func TestUsageErrorsAsJSON(t *testing.T) {
	for _, args := range []string{"fly -o json", "-o json fly", "get a --nope -o json", "get a --nope 5 --output=json", "-o json", "get a -o json --timeout x",
		"get a -ojson --ttl -1s"} {
		r := kvclient("", strings.Fields(args)...)
		require.Equal(t, exitUsage, r.code, args)
		require.Regexp(t, `^{"error":{"code":"USAGE","message":".+","outcome":"not_applied"}}\n$`, r.stderr, args)
	}
	a := &app{args: []string{"fly"}, env: []string{"KVCLIENT_OUTPUT=json"}, stdout: &cli.Output{Writer: io.Discard}, stderr: &bytes.Buffer{}}
	require.Equal(t, exitUsage, a.run(context.Background()))
	require.Contains(t, a.stderr.(*bytes.Buffer).String(), `{"error"`)
}

func TestFlagsMayPrecedeCommand(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--timeout 1s put a b":         "UNAVAILABLE",
		"--timeout 1s -o json incr a":  `"code":"UNAVAILABLE"`,
		"--endpoints nonsense put a b": "expected host:port",
		"--by 3 incr a":                "UNAVAILABLE",
		"--by 3 get a":                 "unknown flag: --by",
		"--endpoint x get a":           "unknown flag: --endpoint; did you mean --endpoints?",
		"get a -timeout=5s":            "-timeout=5s; did you mean --timeout?",
		"get a -5":                     "unknown shorthand flag: '5' in -5 (put --",
		"--timeout 1ms":                "missing command",
		"put a -5":                     "put -- before a value that starts with -",
	} {
		t.Run(args, func(t *testing.T) {
			t.Parallel()
			require.Contains(t, kvclient("", strings.Fields(args)...).stderr, want)
		})
	}
	require.Equal(t, kvclient("", "help").stdout, kvclient("", "-o", "json", "--help").stdout)
}

func TestStatusIgnoresUnreachableNonMembers(t *testing.T) {
	member := func(id, role string) *kvoncev1.StatusResponse {
		members := []*kvoncev1.Member{{Id: "n1", ClientAddress: "a"}, {Id: "n2", ClientAddress: "b"}}
		return &kvoncev1.StatusResponse{NodeId: id, Role: role, Ready: true, Members: members}
	}
	leads := nodeStatus{endpoint: "a", id: "n1", response: member("n1", "leader")}
	for endpoint, code := range map[string]int{"b": exitDegraded, "c": exitOK} {
		all := []nodeStatus{leads, {endpoint: endpoint, err: errors.New("nobody answers")}}
		identifyUnreachable(all)
		require.Equal(t, code, exitCode(checkHealth(all)), "b is a member, but c is not")
	}
	require.Equal(t, exitUnavailable, exitCode(checkHealth([]nodeStatus{{endpoint: "a", err: errors.New("nobody answers")}})))
	leader := &kvoncev1.StatusResponse{NodeId: "n1", Role: "leader", Ready: true, Members: []*kvoncev1.Member{{Id: "n1"}, {Id: "n2"}}}
	require.ErrorContains(t, checkHealth([]nodeStatus{{id: "n1", response: leader}, {endpoint: "b", err: errors.New("nobody answers")}}), "n2",
		"a member without an address counts as down")
}

// A node that was reinitialized by mistake becomes the leader of a separate cluster.
func TestStatusReportsNodeFromAnotherCluster(t *testing.T) {
	node := func(id, cluster, role string) nodeStatus {
		return nodeStatus{endpoint: "at " + id, id: id, response: &kvoncev1.StatusResponse{NodeId: id, Role: role, Ready: true, Incarnation: []byte(cluster)}}
	}
	err := checkHealth([]nodeStatus{node("n1", "other", "leader"), node("n2", "own", "leader"), node("n3", "own", "follower")})
	require.ErrorContains(t, err, "a different cluster: n1 at at n1")
	require.Equal(t, exitDegraded, exitCode(err))
	require.NoError(t, checkHealth([]nodeStatus{node("n2", "own", "leader"), node("n3", "own", "follower")}))
}

func TestStatusReportsNodesWithoutTLSOrAuthentication(t *testing.T) {
	all := []nodeStatus{
		{id: "n1", response: &kvoncev1.StatusResponse{NodeId: "n1", PlainTextExposed: true}},
		{id: "n2", response: &kvoncev1.StatusResponse{NodeId: "n2", OpenToAll: true}},
		{id: "n3", response: &kvoncev1.StatusResponse{NodeId: "n3"}},
	}
	words := []string{"can reach n1 without TLS", "can reach n2 without authentication"}
	for output, want := range map[string][]string{"plain": words, "table": words, "json": {`"plain_text_exposed":true`, `"open_to_all":true`}} {
		var out bytes.Buffer
		require.NoError(t, (&app{output: output, stdout: &cli.Output{Writer: &out}}).showStatus(all))
		for _, s := range want {
			require.Equal(t, 1, strings.Count(out.String(), s), out.String())
		}
	}
	var out bytes.Buffer
	require.NoError(t, (&app{stdout: &cli.Output{Writer: &out}}).showStatus(all[2:]))
	require.NotContains(t, out.String(), "Other machines")
}

func TestStatusReportsWhyNodeHasNoLeader(t *testing.T) {
	all := []nodeStatus{{id: "n3", response: &kvoncev1.StatusResponse{NodeId: "n3", Leaderless: "n1 doesn't answer"}}, {id: "n2", response: &kvoncev1.StatusResponse{}}}
	var out bytes.Buffer
	require.NoError(t, (&app{output: "plain", stdout: &cli.Output{Writer: &out}}).showStatus(all))
	require.Contains(t, out.String(), "\nn3 has no leader: n1 doesn't answer.\n")
	require.Equal(t, 1, strings.Count(out.String(), "has no leader"))
}

// When a transaction's comparison fails, its else branch may have been applied. The error's outcome
// shows whether that happened.
func TestFailedComparisonReportsWhetherElseBranchWasApplied(t *testing.T) {
	require.Equal(t, client.NotApplied, client.OutcomeOf(compareFailedError(client.TxnResult{})))
	err := compareFailedError(client.TxnResult{Ops: make([]client.OpResult, 1)})
	require.Equal(t, client.Applied, client.OutcomeOf(err))
	require.Equal(t, exitRejected, exitCode(err))
}

func TestExitCodes(t *testing.T) {
	for _, c := range []struct {
		err  error
		code int
	}{
		{nil, exitOK},
		{usagef("x"), exitUsage},
		{errors.New("x"), exitOther},
		{failure("status", codeDegraded, client.NotApplied, "x"), exitDegraded},
		{&client.Error{Code: client.CodeNotFound, Outcome: client.NotApplied}, exitNotFound},
		{&client.Error{Code: client.CodeCompareFailed, Outcome: client.NotApplied}, exitRejected},
		{&client.Error{Code: "NOT_A_NUMBER", Outcome: client.NotApplied}, exitRejected},
		{&client.Error{Code: "OVERFLOW", Outcome: client.NotApplied}, exitRejected},
		{&client.Error{Code: "BELOW_MIN", Outcome: client.NotApplied}, exitRejected},
		{&client.Error{Code: "KEY_TOO_LONG", Outcome: client.NotApplied}, exitLimit},
		{&client.Error{Code: "VALUE_TOO_LARGE", Outcome: client.NotApplied}, exitLimit},
		{&client.Error{Code: "KEY_SPACE_FULL", Outcome: client.NotApplied}, exitLimit},
		{&client.Error{Code: "CLIENTS_FULL", Outcome: client.NotApplied}, exitLimit},
		{&client.Error{Code: "INBOX_FULL", Outcome: client.NotApplied}, exitLimit},
		{&client.Error{Code: "IN_PROGRESS", Outcome: client.NotApplied}, exitUnavailable},
		{&client.Error{Code: "UNCERTAIN", Outcome: client.Unknown}, exitUnknown},
		{&client.Error{Code: client.CodeUnavailable, Outcome: client.NotApplied}, exitUnavailable},
		{&client.Error{Code: client.CodeNotSent, Outcome: client.NotApplied, Cause: context.DeadlineExceeded}, exitUnavailable},
		{&client.Error{Code: "NOT_LEADER", Outcome: client.NotApplied, Cause: context.DeadlineExceeded}, exitUnavailable},
		{&client.Error{Code: client.CodeUnanswered, Outcome: client.Unknown}, exitUnknown},
		{&client.Error{Code: "KEY_TOO_LONG", Outcome: client.Unknown}, exitUnknown},
		{&client.Error{Code: "ANSWER_GONE", Outcome: client.Applied}, exitOther},
		{fmt.Errorf("wrapped: %w", &client.Error{Code: client.CodeNotFound, Outcome: client.NotApplied}), exitNotFound},
	} {
		require.Equal(t, c.code, exitCode(c.err), "%v", c.err)
	}
}

func TestHelpListsEveryCommand(t *testing.T) {
	r := kvclient("", "help")
	require.Equal(t, exitOK, r.code)
	for _, c := range commands {
		require.Contains(t, r.stdout, "  "+c.name+" ")
		h := kvclient("", c.name, "--help")
		require.Equal(t, exitOK, h.code)
		require.Contains(t, h.stdout, "Usage: kvclient "+c.name)
		require.Equal(t, h.stdout, kvclient("", "help", c.name).stdout)
	}
}

func TestHelpGroupsCommandsUnderHeadings(t *testing.T) {
	help := kvclient("", "--help").stdout
	require.Contains(t, help, "\n\nKeys and values:\n  put ")
	require.Contains(t, help, "\n\nAccess control:\n  auth ")
}

func TestBinaryDataIsEncodedAsBase64(t *testing.T) {
	f := keyValue(client.KeyValue{Key: "k\xff", Value: []byte("olá")}, true)
	require.Equal(t, "a/8=", f["key_base64"])
	require.Equal(t, "olá", f["value"])
	require.Equal(t, `"k\xff"`, quoted("k\xff"))
	require.Equal(t, "olá", quoted("olá"))
	require.NotEqual(t, quoted("k\xff"), quoted(`"k\xff"`))
}
