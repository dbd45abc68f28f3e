package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// nfpm is the tool that goreleaser uses to build the packages described in .goreleaser.yaml.
const nfpm = "github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0"

// makePackages builds deb and rpm packages with the given version and returns the directory that
// contains them.
func makePackages(t *testing.T, version string) string {
	text, err := os.ReadFile("../../.goreleaser.yaml")
	require.NoError(t, err)
	var release struct {
		Name     string           `yaml:"project_name"`
		Packages []map[string]any `yaml:"nfpms"`
	}
	require.NoError(t, yaml.Unmarshal(text, &release))
	p := release.Packages[0]
	p["name"], p["version"], p["arch"], p["depends"] = release.Name, version, runtime.GOARCH, p["dependencies"]
	for name, path := range map[string]string{"kvnode": clustertest.Build(t), "kvclient": clustertest.BuildClient(t)} {
		p["contents"] = append(p["contents"].([]any), map[string]string{"src": path, "dst": filepath.Join(p["bindir"].(string), name)})
	}
	// Compressing the binaries would take most of the test's time.
	require.NotContains(t, p, "deb")
	require.NotContains(t, p, "rpm")
	p["deb"], p["rpm"] = map[string]string{"compression": "none"}, map[string]string{"compression": "zstd:1"}
	formats := p["formats"].([]any)
	for _, own := range []string{"formats", "bindir", "dependencies"} { // goreleaser keys that nfpm does not have
		delete(p, own)
	}
	dir := t.TempDir()
	text, err = yaml.Marshal(p)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nfpm.yaml"), text, 0o600))
	for _, format := range formats {
		cmd := exec.Command("go", "run", nfpm, "package", "--config", filepath.Join(dir, "nfpm.yaml"), "--packager", format.(string), "--target", dir)
		cmd.Dir = "../.."
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	return dir
}

// The Debian package installs a user, a valid systemd unit and a configuration file. Local changes
// to that file survive an upgrade. The test installs the package into a temporary directory.
func TestDebianPackage(t *testing.T) {
	slow.Test(t)
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "var/lib/dpkg/updates"), 0o755))
	require.NoError(t, os.MkdirAll(filepath.Join(root, "var/lib/dpkg/info"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, "var/lib/dpkg/status"), nil, 0o600))
	dpkg := func(args ...string) {
		t.Helper()
		out, err := exec.Command("dpkg", append([]string{"--root=" + root, "--force-depends", "--force-script-chrootless"}, args...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	read := func(name string) string {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		return string(text)
	}
	install := func(version string) {
		t.Helper()
		files, err := filepath.Glob(filepath.Join(makePackages(t, version), "*.deb"))
		require.NoError(t, err)
		dpkg(append([]string{"--install"}, files...)...)
	}

	install("1.0.0-dev.1800000000.gfffffff")
	require.Contains(t, read("var/lib/dpkg/status"), "Version: 1.0.0~dev.1800000000.gfffffff\n", "~ sorts before the release")
	require.Contains(t, read("etc/passwd"), "kvonce:")
	require.Contains(t, read("usr/share/doc/kvonce/copyright"), "Apache License")
	require.DirExists(t, filepath.Join(root, "var/lib/kvonce"))
	require.Contains(t, read("var/lib/dpkg/status"), "Recommends: ca-certificates")
	require.Contains(t, read("usr/lib/systemd/system/kvonce.service"), "EnvironmentFile=-/etc/kvonce/kvnode.env")
	for _, name := range []string{"kvnode.env", "verify.env"} {
		credentials, err := os.Stat(filepath.Join(root, "etc/kvonce", name))
		require.NoError(t, err)
		require.EqualValues(t, 0o600, credentials.Mode().Perm())
	}
	verifyUnit(t, read("usr/lib/systemd/system/kvonce-verify.service"), filepath.Join(root, "usr/bin/kvnode"),
		read("usr/lib/systemd/system/kvonce-verify.timer"))
	verifyUnit(t, read("usr/lib/systemd/system/kvonce.service"), filepath.Join(root, "usr/bin/kvnode"))
	out, err := exec.Command(filepath.Join(root, "usr/bin/kvclient"), "version").CombinedOutput()
	require.NoError(t, err, "%s", out)

	config := filepath.Join(root, "etc/kvonce/kvnode.yaml")
	require.NoError(t, os.WriteFile(config, []byte("id: n2\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(root, "etc/kvonce/kvnode.env"), []byte("AWS_REGION=r\n"), 0o600))
	install("1.0.0")
	require.Equal(t, "AWS_REGION=r\n", read("etc/kvonce/kvnode.env"))
	require.Equal(t, "id: n2\n", read("etc/kvonce/kvnode.yaml"))
	dpkg("--remove", "kvonce")
	require.Equal(t, "id: n2\n", read("etc/kvonce/kvnode.yaml"))
	require.NoFileExists(t, filepath.Join(root, "usr/bin/kvnode"))
}
