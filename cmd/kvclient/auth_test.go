package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// console runs a command line, checks its exit code, and returns its standard output and standard
// error.
type console func(code int, line string, env ...string) string

// newConsole changes to an empty directory and returns a console for the given endpoints.
func newConsole(t *testing.T, endpoints ...string) console {
	t.Chdir(t.TempDir())
	return func(code int, line string, env ...string) string {
		t.Helper()
		env = append(env, "KVCLIENT_ENDPOINTS="+strings.Join(endpoints, ","), "KVCLIENT_TIMEOUT=1m")
		r := kvclientWithEnv(env, "", strings.Fields(line)...)
		require.Equal(t, code, r.code, "%s: %s", line, r.stderr)
		return r.stdout + r.stderr
	}
}

func startOneNode(t *testing.T, config localcluster.Config) []string {
	slow.Test(t)
	config.Nodes, config.Flags = 1, clustertest.Steady()
	return clustertest.Start(t, config).Endpoints()
}

func tokenID(t *testing.T, file string) string {
	b, err := os.ReadFile(file)
	require.NoError(t, err)
	return access.HashOf(strings.TrimSpace(string(b))).ID()
}

const asRoot = "KVCLIENT_TOKEN_FILE=root.token"

func TestEnablingAuthenticationTwiceKeepsTheToken(t *testing.T) {
	withoutFile := doctest.Block{Text: "export KVCLIENT_TOKEN=${KVCLIENT_TOKEN:-$(kvclient auth enable)}\n" +
		"kvclient auth status\n"}
	for _, block := range append(doctest.Blocks(t, "docs/store/cli.md", "auth-enable"), withoutFile) {
		endpoints := startOneNode(t, localcluster.Config{})
		script := `kvclient() { "$0" "$@"; }` + "\n" + block.Text + block.Text + "kvclient token list"
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", script, clustertest.BuildClient(t))
		cmd.Dir, cmd.Env = t.TempDir(), []string{"KVCLIENT_ENDPOINTS=" + endpoints[0], "KVCLIENT_TIMEOUT=1m"}
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Regexp(t, `(?s)(authentication +enabled\nuser +root\n.*){2}`, string(out))
		require.Equal(t, 1, strings.Count(string(out), "forever"), "one token: %s", out)
	}
}

func TestSaveTokenFlag(t *testing.T) {
	run := newConsole(t, startOneNode(t, localcluster.Config{})...)
	run(exitUsage, "auth enable --save-token missing/root.token")
	require.JSONEq(t, `{"enabled":false,"user":""}`, run(exitOK, "auth status --json"))
	require.NotContains(t, run(exitOK, "auth enable --save-token root.token", asRoot), "kvonce_")
	info, err := os.Stat("root.token")
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode().Perm())
	id := tokenID(t, "root.token")

	run(exitOK, "auth enable --save-token root.token")
	run(exitUsage, "token create root --save-token root.token", asRoot)
	run(exitNotAllowed, "auth enable --save-token second.token")
	require.NoFileExists(t, "second.token")

	run(exitOK, "auth disable", asRoot)
	run(exitOK, "token delete "+id)
	require.Contains(t, run(exitUsage, "auth enable --save-token root.token"), "holds no token of this cluster")
	require.Equal(t, id, tokenID(t, "root.token"))
}

func TestErrorExplainsWhyTokenWasRejected(t *testing.T) {
	run := newConsole(t, startOneNode(t, localcluster.Config{})...)
	for _, line := range []string{
		"auth enable --save-token root.token", "role set reader --read *", "user set anna reader",
		"token create anna --ttl 30d --save-token anna", "token create anna --ttl 1ms --save-token expired",
		"token create anna --save-token revoked",
	} {
		run(exitOK, line, asRoot)
	}
	run(exitOK, "token delete "+tokenID(t, "revoked"), asRoot)
	require.NoError(t, os.WriteFile("empty", nil, 0o600))
	expired := tokenID(t, "expired")
	require.Eventually(t, func() bool { return !strings.Contains(run(exitOK, "token list", asRoot), expired) },
		time.Minute, 20*time.Millisecond)

	for env, cause := range map[string]string{
		"":                            "no token was given; set KVCLIENT_TOKEN",
		"KVCLIENT_TOKEN=":             "KVCLIENT_TOKEN is empty",
		"KVCLIENT_TOKEN=OK":           "KVCLIENT_TOKEN is not in the usual format",
		"KVCLIENT_TOKEN_FILE=empty":   "KVCLIENT_TOKEN_FILE empty is empty",
		"KVCLIENT_TOKEN_FILE=expired": "has expired.*KVCLIENT_TOKEN_FILE expired",
		"KVCLIENT_TOKEN_FILE=revoked": "not recognized.*KVCLIENT_TOKEN_FILE revoked",
	} {
		for _, line := range []string{"get k", "put k v", "status", "settings", "member remove n9", "snapshot save b", "bench put"} {
			require.Regexp(t, "UNAUTHENTICATED: .*"+cause, run(exitNotAllowed, line, env), line)
		}
	}
	for _, line := range []string{"put k v", "drill"} {
		require.Regexp(t, "user anna needs .*write.*role set", run(exitNotAllowed, line+" --token-file anna"))
	}
	require.JSONEq(t, `{"enabled":true,"user":""}`, run(exitOK, "auth status --json"))
	require.JSONEq(t, `{"enabled":true,"user":"anna"}`, run(exitOK, "auth status --json --token-file anna", "KVCLIENT_TOKEN=x"))
	require.Regexp(t, `(?s)enabled.*not recognized`, run(exitNotAllowed, "auth status --token-file revoked"))
}

func TestAuthStatusWithCertificate(t *testing.T) {
	data := t.TempDir()
	run := newConsole(t, startOneNode(t, localcluster.Config{DataDir: data, Secure: true})...)
	t.Chdir(filepath.Join(data, "certs"))
	require.NoError(t, certs.Issue(".", "anna", certs.Client, nil))
	const status = "auth status --tls-ca ca.crt --tls-cert anna.crt --tls-key anna.key"
	run(exitOK, "auth enable --save-token root.token --tls-ca ca.crt")
	require.Contains(t, run(exitNotAllowed, status), `"anna", which is not a user`)
	run(exitOK, "user set anna administrator --tls-ca ca.crt", asRoot)
	require.Regexp(t, "user +anna", run(exitOK, status))
}

func TestUnusableTokensFailBeforeConnecting(t *testing.T) {
	run := newConsole(t, unreachableAddress)
	token, _ := client.NewToken()
	require.Contains(t, run(exitUsage, "status", asRoot), "KVCLIENT_TOKEN_FILE root.token: cannot read the token file")
	require.NotContains(t, run(exitUsage, "status --token-file "+token), token)
	require.Contains(t, run(exitUsage, "status", "KVCLIENT_TOKEN=a\nb"), "KVCLIENT_TOKEN is malformed")
	run(exitUsage, "auth enable --save-token=")
	run(exitOK, "version", asRoot)

	// This address is not loopback, but its port still belongs to this process.
	notLoopback := strings.Replace(unreachableAddress, "127.0.0.1", "0.0.0.0", 1)
	require.Contains(t, run(exitUsage, "status --token t --endpoints "+notLoopback), "without TLS; set --tls-ca")
	require.NotContains(t, run(exitUsage, "status --token-file "+token+" --endpoints "+notLoopback), token)
}

func TestSettingsAcceptUnits(t *testing.T) {
	run := newConsole(t, startOneNode(t, localcluster.Config{})...)
	run(exitOK, "settings set key_space_bytes=9GiB Inbox-Retention-MS=30d open_metrics=false")
	require.Regexp(t, `(?s)key_space_bytes +9663676416 .*inbox_retention_ms +2592000000 .*open_metrics +0 `,
		run(exitOK, "settings"))
	require.Contains(t, run(exitUsage, "settings set max_client=5"), "did you mean max_clients?")
	run(exitOK, "inbox consumer mail --retention 1d12h")
	require.Contains(t, run(exitOK, "inbox consumer mail"), "36h0m0s")
	run(exitOK, "inbox list mail --state In-Progress --consistency SERIALIZABLE")
}

func TestAuthStatusOnANodeOfTheLastRelease(t *testing.T) {
	slow.Test(t)
	programs, err := released.Build(t.Context(), released.Latest, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	run := newConsole(t, startOneNode(t, localcluster.Config{Binary: programs.Node})...)
	require.JSONEq(t, `{"enabled":false,"user":""}`, run(exitOK, "auth status --json"))
	run(exitOK, "auth enable --save-token root.token")
	run(exitOK, "user set anna", asRoot)
	run(exitOK, "token create anna --save-token anna.token", asRoot)
	for _, user := range []string{"root", "anna"} {
		require.Regexp(t, "enabled\nuser +"+user, run(exitOK, "auth status --token-file "+user+".token"))
	}
	require.Contains(t, run(exitNotAllowed, "status"), "no token was given")
}

func TestAuthEnableExplainsARedirectedOutput(t *testing.T) {
	endpoints := startOneNode(t, localcluster.Config{})
	kv := newConsole(t, endpoints...)
	redirected := func(want int, env ...string) string {
		file, err := os.Create("root.token") // as the shell does for >
		require.NoError(t, err)
		defer func() { require.NoError(t, file.Close()) }()
		var errs strings.Builder
		a := &app{args: []string{"auth", "enable", "--timeout=1m", "--endpoints", endpoints[0]}, env: env,
			stdin: strings.NewReader(""), stdout: &cli.Output{Writer: file}, stderr: &errs}
		require.Equal(t, want, a.run(t.Context()), errs.String())
		return errs.String()
	}
	require.Contains(t, redirected(exitOK), "if you run this command again, the shell erases the file")
	text, err := os.ReadFile("root.token")
	require.NoError(t, err)
	root := "KVCLIENT_TOKEN=" + strings.TrimSpace(string(text))
	require.Contains(t, redirected(exitOK, root), "kvnode admin token")
	require.Contains(t, redirected(exitNotAllowed), "the shell has erased it")
	require.Contains(t, redirected(exitNotAllowed, "KVCLIENT_TOKEN_FILE=root.token"), "the shell has erased it")

	require.NotContains(t, kv(exitOK, "status", root), "last token of an administrator")
	kv(exitOK, "token create root --ttl 1h --save-token short.token", root)
	kv(exitOK, "token delete "+access.HashOf(strings.TrimSpace(string(text))).ID(), root)
	require.Contains(t, kv(exitOK, "status --token-file short.token"), "the last token of an administrator expires in")
}
