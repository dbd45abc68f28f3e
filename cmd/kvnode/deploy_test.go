package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

const deploy = "../../deploy/"

func TestSystemdUnitIsValid(t *testing.T) {
	unit, err := os.ReadFile(deploy + "kvonce.service")
	require.NoError(t, err)
	verifyUnit(t, string(unit), "/bin/true")
}

// verifyUnit checks that systemd accepts the unit and its timers without warnings. It substitutes
// binary for the path of kvnode, which must exist.
func verifyUnit(t *testing.T, unit, binary string, timers ...string) {
	t.Helper()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip("systemd-analyze isn't installed")
	}
	path := filepath.Join(t.TempDir(), "kvonce.service")
	require.NoError(t, os.WriteFile(path, []byte(strings.ReplaceAll(unit, "/usr/bin/kvnode", binary)), 0o600))
	args := []string{"verify", "--man=no", path}
	for _, timer := range timers {
		file := filepath.Join(t.TempDir(), "kvonce.timer")
		require.NoError(t, os.WriteFile(file, []byte(timer), 0o600))
		args = append(args, file)
	}
	out, err := exec.Command("systemd-analyze", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Empty(t, string(out))
}

// The sample configuration file uses only options that kvnode accepts.
func TestSampleConfigurationIsValid(t *testing.T) {
	sample, err := os.ReadFile(deploy + "kvnode.yaml")
	require.NoError(t, err)
	dir := t.TempDir()
	code, _, errs := runMain(nil, "certs", "init", "--dir", dir)
	require.Zero(t, code, errs)
	code, _, errs = runMain(nil, "certs", "node", "n1", "--host", "10.0.0.1", "--dir", dir)
	require.Zero(t, code, errs)
	path := filepath.Join(dir, "kvnode.yaml")
	require.NoError(t, os.WriteFile(path, []byte(strings.ReplaceAll(string(sample), "/etc/kvonce", dir)), 0o600))
	code, _, errs = runMain(nil, "config", "check", "--config", path, "--data-dir", dir)
	require.Zero(t, code, errs)

	// The continuous backup works once its lines are enabled, with the command in kvnode.env.
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	edit := strings.NewReplacer("/etc/kvonce", dir, "# backup-", "backup-",
		"s3://BUCKET/PREFIX", t.TempDir(), "AGE_PUBLIC_KEY", key.Recipient().String())
	require.NoError(t, os.WriteFile(path, []byte(edit.Replace(string(sample))), 0o600))
	env, err := os.ReadFile(deploy + "kvnode.env")
	require.NoError(t, err)
	command := edit.Replace(regexp.MustCompile(`config check .*--test-backup-store`).FindString(string(env)))
	code, _, errs = runMain(nil, append(strings.Fields(command), "--data-dir", dir)...)
	require.Zero(t, code, errs)
}

func TestAlertRulesFireWhenExpected(t *testing.T) {
	slow.Test(t)
	files := []string{deploy + "alerts_test.yaml"}
	if !slow.Full() {
		files = splitAlertTests(t)
	}
	promtool(t, append([]string{"test", "rules"}, files...)...)
}

// splitAlertTests writes each of the promtool tests to its own file, with only the rules that it
// checks. Otherwise promtool evaluates every rule at every step of every test.
func splitAlertTests(t *testing.T) (files []string) {
	type object = map[string]any
	var rules struct{ Groups []struct{ Rules []object } }
	var suite struct {
		Interval string `yaml:"evaluation_interval"`
		Tests    []object
	}
	readYAML(t, "alerts.yaml", &rules)
	readYAML(t, "alerts_test.yaml", &suite)
	require.Len(t, rules.Groups, 1)
	require.NotEmpty(t, suite.Tests)
	dir := t.TempDir()
	write := func(name string, content object) string {
		text, err := yaml.Marshal(content)
		require.NoError(t, err)
		path := filepath.Join(dir, name+".yaml")
		require.NoError(t, os.WriteFile(path, text, 0o600))
		return path
	}
	for i, test := range suite.Tests {
		checked := map[any]bool{}
		for _, c := range test["alert_rule_test"].([]any) {
			checked[c.(object)["alertname"]] = true
		}
		needed := slices.DeleteFunc(slices.Clone(rules.Groups[0].Rules), func(r object) bool { return !checked[r["alert"]] })
		ruleFile := write(fmt.Sprint("rules", i), object{"groups": []object{{"name": "kvonce", "rules": needed}}})
		files = append(files, write(fmt.Sprint("test", i),
			object{"rule_files": []string{ruleFile}, "evaluation_interval": suite.Interval, "tests": []object{test}}))
	}
	return files
}

// The promtool tests cover each alert both firing and not firing.
func TestEveryAlertRuleIsTested(t *testing.T) {
	var rules struct {
		Groups []struct{ Rules []struct{ Alert string } }
	}
	var tests struct {
		Tests []struct {
			Cases []struct {
				Alert    string `yaml:"alertname"`
				Expected []any  `yaml:"exp_alerts"`
			} `yaml:"alert_rule_test"`
		}
	}
	readYAML(t, "alerts.yaml", &rules)
	readYAML(t, "alerts_test.yaml", &tests)
	quiet, firing := map[string]bool{}, map[string]bool{}
	for _, x := range tests.Tests {
		for _, c := range x.Cases {
			quiet[c.Alert] = quiet[c.Alert] || c.Expected == nil
			firing[c.Alert] = firing[c.Alert] || c.Expected != nil
		}
	}
	for _, r := range rules.Groups[0].Rules {
		require.True(t, quiet[r.Alert] && firing[r.Alert], "%s has no test", r.Alert)
	}
}

func readYAML(t *testing.T, name string, into any) {
	text, err := os.ReadFile(deploy + name)
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(text, into))
}

func promtool(t *testing.T, args ...string) {
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool isn't installed: it is in the Debian package prometheus")
	}
	testcache.DependsOn(t, deploy+"alerts.yaml", deploy+"alerts_test.yaml")
	out, err := exec.Command("promtool", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// A node sends READY=1 to systemd once it can serve requests.
func TestNodeNotifiesSystemdWhenReady(t *testing.T) {
	slow.Test(t)
	socket := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	defer manager.Close()
	require.NoError(t, manager.SetReadDeadline(time.Now().Add(2*time.Minute)))
	cmd := exec.Command(clustertest.Build(t), nodeArgs(t.TempDir(), freeport.Block(t))...)
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket)
	_, err = cmd.StdinPipe() // the node stops when this pipe closes
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	for b, message := make([]byte, 1024), ""; !strings.Contains(message, "READY=1"); {
		n, err := manager.Read(b)
		require.NoError(t, err, message)
		message = string(b[:n])
	}
}
