//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// installStubs replaces the system commands in docs/operations/install.md with stubs, so that the
// guide's three machines can be simulated on the local machine. The service user, the package and
// systemd are tested elsewhere. TestDebianPackage installs the same files.
const installStubs = `
apt() { :; }
install() { shift 2; command install "$@"; }
runuser() { shift 3; "$@"; }
systemctl() { kvnode --config "$MACHINE/kvnode.yaml" >"$MACHINE/log" 2>&1 & }
`

// Following the install guide produces three nodes on three addresses that reject plaintext and
// unauthenticated clients.
func TestInstallGuideProducesSecureCluster(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	sample, err := os.ReadFile(deploy + "kvnode.yaml")
	require.NoError(t, err)

	dir := t.TempDir()
	script := installStubs + installStep(t, "install-certificates")
	for n := 1; n <= 3; n++ {
		nodeDir := filepath.Join(dir, fmt.Sprint("n", n))
		require.NoError(t, os.Mkdir(nodeDir, 0o700))
		forNode := strings.NewReplacer("n1", fmt.Sprint("n", n), "10.0.0.1", fmt.Sprint("10.0.0.", n), "/etc/kvonce", nodeDir, "/var/lib/kvonce", nodeDir+"/data")
		config := regexp.MustCompile(`(?m)^[a-z].*$`).ReplaceAllStringFunc(string(sample), forNode.Replace) // The pattern skips indented lines, so the member list stays unchanged.
		require.NoError(t, os.WriteFile(filepath.Join(nodeDir, "kvnode.yaml"), []byte(loopback(config)), 0o600))
		script += "(cd kvonce-certs; MACHINE=" + nodeDir + "\n" + forNode.Replace(installStep(t, "install-node")) + ")\n"
	}
	// The operator repeats the status check until the cluster is ready.
	script += "until " + installStep(t, "install-connect") + `do [ $SECONDS -lt 120 ]; sleep 0.1; done
until kvclient settings | grep -E '^require_tls[ =]+1'; do [ $SECONDS -lt 120 ]; sleep 0.1; done
`
	// Repeating the authentication step, in the same shell or a new one, must leave the root token
	// intact.
	auth := installStep(t, "install-auth")
	script += auth + `cp "$KVCLIENT_TOKEN_FILE" first.token` + "\n"
	script += auth + "unset KVCLIENT_TOKEN_FILE\n" + auth + installStep(t, "install-verify")
	script += installStep(t, "install-capacity")
	script += `
cmp "$KVCLIENT_TOKEN_FILE" first.token
kvclient role set only-an-administrator-can --read greeting
if KVCLIENT_TOKEN_FILE= kvclient get greeting; then exit 1; fi
if KVCLIENT_TLS_CA= kvclient get greeting; then exit 1; fi
`

	cmd := exec.Command("bash", "-exc", loopback(script))
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(clustertest.Build(t))+":"+filepath.Dir(clustertest.BuildClient(t))+":"+os.Getenv("PATH"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// Use a file rather than a pipe, because the background nodes would keep a pipe open.
	out, err := os.Create(filepath.Join(dir, "out"))
	require.NoError(t, err)
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	require.NoError(t, cmd.Start())
	defer func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }()
	err = cmd.Wait()
	output, _ := os.ReadFile(out.Name())
	require.NoError(t, err, "%s", output)
}

// installStep returns a step of the install page as a shell script.
func installStep(t *testing.T, name string) string {
	return strings.Join(doctest.Commands(t, "docs/operations/install.md", name), "\n") + "\n"
}

// loopback replaces the example IP addresses in the docs with loopback addresses.
func loopback(text string) string { return strings.ReplaceAll(text, "10.0.0.", "127.0.77.") }
