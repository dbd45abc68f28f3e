package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
)

// runConfigIn runs kvnode config for a single node whose data directory is below dir.
func runConfigIn(dir string, args ...string) (code int, stderr string) {
	base := []string{"config", "--id=n1", "--initial-cluster=n1=127.0.0.1:4201", "--data-dir=" + filepath.Join(dir, "new", "n1")}
	code, _, stderr = runMain(nil, append(base, args...)...)
	return code, stderr
}

func TestConfigCheckRejectsUnwritablePaths(t *testing.T) {
	dir := t.TempDir()
	file, link := filepath.Join(dir, "file"), filepath.Join(dir, "dangling")
	require.NoError(t, os.WriteFile(file, nil, 0o700))
	require.NoError(t, os.Symlink(filepath.Join(dir, "unmounted"), link))
	parents := []string{file, link}
	if os.Geteuid() != 0 { // root ignores permissions
		parents = append(parents, filepath.Join(dir, "read-only"))
		require.NoError(t, os.Mkdir(parents[2], 0o500))
	}
	for _, parent := range parents {
		for _, flag := range []string{"--data-dir", "--backup-dir", "--backup-to", "--audit-log"} {
			code, errs := runConfigIn(dir, "check", flag, filepath.Join(parent, "x"))
			require.Equal(t, node.ExitUsage, code, "%s below %s", flag, parent)
			require.Contains(t, errs, parent)
		}
	}
}

func TestConfigCommandCreatesNoFiles(t *testing.T) {
	dir := t.TempDir()
	for _, command := range []string{"check", "show"} {
		code, errs := runConfigIn(dir, command, "--audit-log", filepath.Join(dir, "audit"), "--backup-dir", filepath.Join(dir, "backups"))
		require.Zero(t, code, errs)
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Empty(t, entries)
	}
}

func TestConfigRejectsASecondYAMLDocument(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "kvnode.yaml")
	for text, want := range map[string]int{
		"id: n1\n---\nrequire-tls: true\n": node.ExitUsage,
		"---\n---\n---\nlog-level: warn\n": node.ExitUsage,
		"id: n1\n---\n[\n":                 node.ExitUsage,
		"---\nid: n1\n---\n# end\n":        0,
	} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		code, errs := runConfigIn(dir, "check", "--config", path)
		require.Equal(t, want, code, "%q: %s", text, errs)
	}
}

func TestConfigCheckRejectsACertificateThatPeersWouldReject(t *testing.T) {
	dir := t.TempDir()
	for _, args := range [][]string{{"certs", "init"}, {"certs", "node", "n1", "--host=127.0.0.1"}} {
		code, _, errs := runMain(nil, append(args, "--dir", dir)...)
		require.Zero(t, code, errs)
	}
	for names, want := range map[string]int{"n2, n1": 0, "n2,n3": node.ExitUsage} {
		code, errs := runConfigIn(dir, "check", "--tls-cert="+dir+"/n1.crt", "--tls-key="+dir+"/n1.key",
			"--tls-ca="+dir+"/ca.crt", "--tls-peer-ca="+dir+"/ca.crt", "--tls-peer-names="+names)
		require.Equal(t, want, code, errs)
	}
}

func TestConfigCheckRejectsPortConflictAndWrongDataDir(t *testing.T) {
	dir := t.TempDir()
	code, errs := runConfigIn(dir, "check", "--listen-client=127.0.0.1:4301", "--listen-http=127.0.0.1:4301")
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "--listen-client and --listen-http")
	for want, identity := range map[string]string{
		"belongs to node n9":         `{"format":3,"id":"n9","cluster_name":"kvonce"}`,
		`belongs to cluster "other"`: `{"format":3,"id":"n1","cluster_name":"other"}`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "node.json"), []byte(identity), 0o600))
		code, errs := runConfigIn(dir, "check", "--data-dir", dir)
		require.Equal(t, node.ExitUsage, code)
		require.Contains(t, errs, want)
	}
}
