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
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const installPage = "docs/operations/install.md"

// installStubs replaces the system commands of the install and backup guides with stubs, so that
// their three hosts can be simulated on the local machine. The service user, the package and
// systemd are tested elsewhere. TestDebianPackage installs the same files.
const installStubs = `
await() { until "$@"; do [ $SECONDS -lt 240 ]; sleep 0.1; done; }
prints() { "${@:2}" | grep -E "$1"; }
stopped() { ! grep -qs '^State:.[^Z]' /proc/"$1"/task/*/status; }
apt() { :; }
install() { shift 2; command install "$@"; }
runuser() { shift 3; "$@"; }
systemctl() {
	if [ $1 != enable ]; then kill $(cat pid); await stopped $(cat pid); fi
	if [ $1 != stop ]; then kvnode --config etc/kvnode.yaml >>log 2>&1 & echo $! >pid; fi
	if [ $1 = restart ]; then await kvnode admin ready --config etc/kvnode.yaml; fi
}
`

// Following the install guide produces three nodes on three addresses that reject plaintext and
// unauthenticated clients. Following the backup guide then restores that cluster.
func TestInstallGuideProducesSecureCluster(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	dir := t.TempDir()
	runGuide(t, dir, installStubs+installScript(t, dir)+backupScript(t, dir)+requireSecure)
}

func TestInstallGuideShowsTheShippedConfiguration(t *testing.T) {
	var file, page map[string]any
	readYAML(t, "kvnode.yaml", &file)
	delete(file, "setting")
	require.NoError(t, yaml.Unmarshal([]byte(guideStep(t, installPage, "install-config")), &page))
	require.Equal(t, file, page)
}

const requireNoAnonymousRoot = `
if KVCLIENT_TOKEN_FILE= kvclient auth enable; then exit 1; fi
`

const requireSecure = `
kvclient --token-file shop.token get orders/check
if kvclient --token-file shop.token put greeting olá; then exit 1; fi
if KVCLIENT_TOKEN_FILE= kvclient get orders/check; then exit 1; fi
if KVCLIENT_TLS_CA= kvclient get orders/check; then exit 1; fi
`

func installScript(t *testing.T, dir string) string {
	step := func(marker string) string { return guideStep(t, installPage, marker) }
	script := step("install-certificates") + "mkdir -p n{1,2,3}/etc\n"
	script += onHosts(dir, "cp ../kvonce-certs/{ca.crt,n1.crt,n1.key} .\n"+
		appendTo("etc/kvnode.yaml", shipped(t, "kvnode.yaml"))+appendTo("etc/kvnode.env", shipped(t, "kvnode.env"))+
		step("install-node")+step("install-start"))
	// The operator repeats these steps until the cluster is ready.
	onFirstHost := strings.NewReplacer("/etc/kvonce", filepath.Join(dir, "n1", "etc"))
	script += "issue() {\n" + onFirstHost.Replace(step("install-token")) + "}\nawait issue\n"
	script += `[ "$(stat -c %a root.token)" = 600 ]` + "\n"
	script += "connect() {\n" + step("install-connect") + "}\nawait connect\n"
	script += "await prints '^require_tls[ =]+1' kvclient settings\n"
	script += requireNoAnonymousRoot + step("install-application")
	script += onHosts(dir, "sed -i '/^initial-cluster:/,+3d' etc/kvnode.yaml\n") + step("install-capacity")
	script += appendTo("expected", step("install-result"))
	return script + "check() {\n" + step("install-verify") + "}\ncheck | diff expected -\n" + requireSecure
}

// backupScript continues installScript, with a directory in place of the bucket.
func backupScript(t *testing.T, dir string) string {
	recipient := writeIdentity(t, filepath.Join(dir, "backup.key"))
	localize := strings.NewReplacer(guideLocation, t.TempDir(), "AGE_PUBLIC_KEY", fmt.Sprint(recipient),
		"CLUSTER_ID", `$(awk '/^cluster / {print $2}' n1/restored)`)
	step := func(marker string) string { return localize.Replace(guideStep(t, backupPage, marker)) }
	const awaitBackup = "await prints 'current, 0s behind.*encrypted' kvclient status\n"

	script := "unset ${!KVCLIENT_*}\n" + step("backup-connect")
	script += onHosts(dir, appendTo("etc/kvnode.yaml", step("backup-to"))+step("backup-enable"))
	script += "send() {\n" + step("backup-message") + "}\nawait send\n" + awaitBackup
	// The status rounds the lag, so it can show 0s just before the message is uploaded.
	script += localize.Replace("await prints '2 messages' kvnode backup verify " + guideLocation + " --identity backup.key\n")
	script += onHosts(dir, step("restore-stop")) + "touch point\n"
	script += onHosts(dir, "cp ../backup.key .\n"+strings.TrimSpace(step("restore-node"))+" $(cat ../point) >restored\n"+
		"grep '^  --from-cluster' restored >../point\n")
	script += onHosts(dir, step("restore-start")) + "await kvclient get orders/check\n"
	script += step("restore-resume") + `[ "$(kvclient get drill)" = 1 ]` + "\ncheck | diff expected -\n"
	return script + awaitBackup + step("check-backup")
}

// onHosts repeats the first host's script for all three, each in its own directory.
func onHosts(dir, script string) (all string) {
	memberList := regexp.MustCompile(`n1(=|: )10`)
	for n := 1; n <= 3; n++ {
		id := fmt.Sprint("n", n)
		home := filepath.Join(dir, id)
		forHost := strings.NewReplacer("n1", id, "10.0.0.1", fmt.Sprint("10.0.0.", n),
			"/etc/kvonce", home+"/etc", "/var/lib/kvonce", home+"/data")
		all += "(cd " + id + "\n"
		for line := range strings.Lines(script) {
			if !memberList.MatchString(line) {
				line = forHost.Replace(line)
			}
			all += line
		}
		all += ")\n"
	}
	return all
}

// appendTo returns a command that appends lines to a file.
func appendTo(file, lines string) string { return "cat >>" + file + " <<'EOF'\n" + lines + "EOF\n" }

// runGuide runs a script, and then kills the nodes that it started.
func runGuide(t *testing.T, dir, script string) {
	require.NotRegexp(t, `/etc/kvonce|/var/lib/kvonce|(?m)^[^#\n]*s3://`, script, "the script must use only the test's directories")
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

// guideStep returns the text of the code blocks that have the marker.
func guideStep(t *testing.T, page, marker string) (text string) {
	for _, b := range doctest.Blocks(t, page, marker) {
		text += b.Text
	}
	return text
}

// loopback replaces the example IP addresses in the docs with loopback addresses.
func loopback(text string) string { return strings.ReplaceAll(text, "10.0.0.", "127.0.77.") }
