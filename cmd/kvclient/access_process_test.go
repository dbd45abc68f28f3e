package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// One command enables authentication, after which each user can do only what its roles allow.
func TestRolesLimitWhatUsersCanDo(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	c := clustertest.Start(t, localcluster.Config{DataDir: dir, Flags: clustertest.Steady()})
	b := newBinary(t, c)
	as := func(token string, args ...string) result {
		b.env = []string{"KVCLIENT_TOKEN=" + token}
		return b.run("", args...)
	}
	do := func(token string, args ...string) string {
		t.Helper()
		r := as(token, args...)
		require.Zero(t, r.code, "%v: %s", args, r.stderr)
		return strings.TrimSpace(r.stdout)
	}
	do("", "put", "config/color", "blue")
	require.Contains(t, as("", "role", "list").stderr, "authentication is disabled")

	root := do("", "auth", "enable")
	r := as("", "get", "config/color")
	require.Equal(t, exitNotAllowed, r.code, r.stderr)
	require.Contains(t, r.stderr, "UNAUTHENTICATED")
	require.Equal(t, "blue", do(root, "get", "config/color"))

	do(root, "role", "set", "shop", "--read", "config/*", "--write", "orders/*", "--write-messages", "payments")
	do(root, "user", "set", "anna", "shop")
	anna := do(root, "token", "create", "anna", "--ttl", "1h")
	require.Equal(t, "blue", do(anna, "get", "config/color"))
	require.Equal(t, "1", do(anna, "incr", "orders/count"))
	r = as(anna, "put", "config/color", "red")
	require.Equal(t, exitNotAllowed, r.code)
	require.Contains(t, r.stderr, `user anna needs the write permission for key "config/color"`)
	require.Contains(t, r.stderr, "outcome not_applied")
	for _, args := range [][]string{{"status"}, {"clients"}, {"settings"}, {"member", "list"}, {"role", "list"}, {"snapshot", "save", filepath.Join(t.TempDir(), "b")}, {"auth", "disable"}} {
		require.Equal(t, exitNotAllowed, as(anna, args...).code, args)
	}
	do(root, "status")
	require.Regexp(t, `shop +read=config/\* write=orders/\* write-messages=payments`, do(root, "role", "list"))
	require.Regexp(t, `anna +shop`, do(root, "user", "list"))

	id := ""
	for line := range strings.Lines(do(root, "token", "list")) {
		if strings.Contains(line, " anna ") {
			id, _, _ = strings.Cut(line, " ")
		}
	}
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("\r\n"+anna+"\r\n"), 0o600))
	require.Equal(t, "blue", do("", "get", "config/color", "--token-file", file))
	do(root, "token", "delete", id)
	require.Equal(t, exitNotAllowed, as(anna, "get", "config/color").code)
	require.Equal(t, exitRejected, as(root, "user", "delete", "root").code, "the last administrator must not be deleted")

	out, err := exec.Command(clustertest.Build(t), "admin", "token", "--data-dir", filepath.Join(dir, "n2")).Output()
	require.NoError(t, err)
	do(string(out), "auth", "disable")
	require.Equal(t, "blue", do("", "get", "config/color"))
}
