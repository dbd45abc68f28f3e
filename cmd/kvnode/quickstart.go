package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// defaultEndpoints are the endpoints that kvclient dials by default.
const defaultEndpoints = "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103"

// quickStart returns example commands for a local cluster and the URL of its console.
func quickStart(cluster *localcluster.Cluster) string {
	command, where, curl := clientCommand(), "", ""
	page := "http://" + cluster.Nodes()[0].HTTPAddress()
	if list := strings.Join(cluster.Endpoints(), ","); list != defaultEndpoints {
		command += " --endpoints " + list
	}
	if caFile := cluster.Authority(); caFile != "" {
		if localcluster.AuthorityFor(localcluster.DefaultDataDir, cluster.Endpoints()) == caFile {
			where = ", in this directory" // kvclient detects the CA automatically when it runs in this directory.
		} else {
			command += " --tls-ca " + shellPath(caFile)
		}
		page = "https://" + cluster.Nodes()[0].HTTPAddress()
		curl = fmt.Sprintf("\n  curl --cacert %s %s/v1/kv/greeting", shellPath(caFile), page)
	}
	return fmt.Sprintf(`In another terminal%[2]s:
  %[1]s put greeting olá
  %[1]s get greeting
  %[1]s status%[3]s
Console: %[4]s
Ctrl-C stops all nodes.
`, command, where, curl, page)
}

// shellPath returns an absolute path, quoted for a shell.
func shellPath(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// clientCommand returns the command line for running kvclient. It prefers the kvclient binary in
// the same directory as kvnode, and omits the directory if PATH resolves to that binary. If there
// is no such binary, it falls back to "go run".
func clientCommand() string {
	self, err := os.Executable()
	if err != nil {
		return "go run ./cmd/kvclient"
	}
	sibling := filepath.Join(filepath.Dir(self), "kvclient"+filepath.Ext(self))
	info, err := os.Stat(sibling)
	if err != nil || !info.Mode().IsRegular() {
		return "go run ./cmd/kvclient"
	}
	if found, err := exec.LookPath("kvclient"); err == nil {
		if other, err := os.Stat(found); err == nil && os.SameFile(info, other) {
			return "kvclient"
		}
	}
	return sibling
}
