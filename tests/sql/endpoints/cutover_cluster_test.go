package endpoints

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// cluster requires authentication. Its users "service" and "operator" have only the permissions that
// the manual names.
type cluster struct {
	endpoints        []string
	tokens, programs string // directories
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{tokens: t.TempDir(), programs: filepath.Dir(clustertest.BuildClient(t))}
	c.endpoints = clustertest.Start(t, localcluster.Config{Nodes: 1, Flags: []string{"--disk-stall-timeout=10m"}}).Endpoints()
	c.shell(t, "root", c.tokens, `
		env -u KVCLIENT_TOKEN_FILE kvclient auth enable --save-token root
		kvclient role set service --write-messages '*'
		kvclient role set operator --operate
		for user in service operator; do
			kvclient user set $user $user
			kvclient token create $user --ttl 1h --save-token $user
		done`)
	return c
}

func (c *cluster) shell(t *testing.T, user, dir, script string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir, cmd.WaitDelay = dir, patience
	cmd.Env = append(os.Environ(), "PATH="+c.programs+":"+os.Getenv("PATH"),
		"KVCLIENT_ENDPOINTS="+strings.Join(c.endpoints, ","), "KVCLIENT_TOKEN_FILE="+filepath.Join(c.tokens, user))
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, output)
	return string(output)
}

func (c *cluster) connect(t *testing.T, user string) *client.Client {
	connection, err := client.Open(t.Context(), client.WithEndpoints(c.endpoints...),
		client.WithTokenFile(filepath.Join(c.tokens, user)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = connection.Close(t.Context()) }) // The cluster is about to be deleted.
	return connection
}
