package main

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestMonitorPermissionIsReadOnly(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Flags: clustertest.Steady()})
	b := newBinary(t, c)
	run := func(code int, token string, args ...string) string {
		t.Helper()
		b.env = []string{"KVCLIENT_TOKEN=" + token}
		r := b.run("", args...)
		require.Equal(t, code, r.code, "%v: %s", args, r.stderr)
		return strings.TrimSpace(r.stdout)
	}
	get := func(token, path string) int {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.Nodes()[0].HTTPAddress()+path, nil)
		require.NoError(t, err)
		r.Header.Set("Authorization", "Bearer "+token)
		r.Close = true
		out, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		defer out.Body.Close()
		return out.StatusCode
	}
	root := run(exitOK, "", "auth", "enable")
	run(exitOK, root, "settings", "set", "open_metrics=0")
	tokenFor := func(name, flag string) string {
		run(exitOK, root, "role", "set", name, flag)
		run(exitOK, root, "user", "set", name, name)
		return run(exitOK, root, "token", "create", name)
	}
	monitor, operator, reader := tokenFor("prometheus", "--monitor"), tokenFor("oncall", "--operate"), tokenFor("reader", "--read=*")

	// The request for the first path also makes the node catch up with the leader.
	for _, path := range []string{"/v1/kv/k", "/v1/snapshot"} {
		require.Equal(t, http.StatusForbidden, get(monitor, path), path)
	}
	for _, path := range []string{"/metrics", "/v1/status", "/v1/cluster", "/v1/clients", "/v1/clients/show?id=1", "/v1/locks"} {
		require.Equal(t, http.StatusOK, get(monitor, path), path)
		require.Equal(t, http.StatusOK, get(operator, path), path)
		require.Equal(t, http.StatusForbidden, get(reader, path), path)
	}
	for _, command := range []string{"status", "clients", "settings", "locks"} {
		run(exitOK, monitor, command)
	}
	run(exitNotAllowed, reader, "locks")
	for _, command := range []string{"put k v", "inbox list mail", "inbox consumer mail --default", "settings set page_keys=7", "role list"} {
		run(exitNotAllowed, monitor, strings.Fields(command)...)
	}
	run(exitNotAllowed, monitor, "snapshot", "save", filepath.Join(t.TempDir(), "backup"))
}
