package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// nfpm is the tool that goreleaser uses to build the packages described in .goreleaser.yaml.
const nfpm = "github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0"

const repository = "../.."

func currentPrograms(t *testing.T) released.Programs {
	return released.Programs{Node: clustertest.Build(t), Client: clustertest.BuildClient(t)}
}

// releasedSource returns a directory with the source code of a release.
func releasedSource(t *testing.T, commit string) string {
	dir := t.TempDir()
	err := released.Source(t.Context(), commit, dir)
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	return dir
}

// makePackages builds the deb and rpm packages of a source tree, and returns the path of the deb.
func makePackages(t *testing.T, source string, programs released.Programs, version string) string {
	testcache.DependsOn(t, deploy, repository+"/.goreleaser.yaml", repository+"/LICENSE") // or copies of them
	text, err := os.ReadFile(filepath.Join(source, ".goreleaser.yaml"))
	require.NoError(t, err)
	var release struct {
		Name     string           `yaml:"project_name"`
		Packages []map[string]any `yaml:"nfpms"`
	}
	require.NoError(t, yaml.Unmarshal(text, &release))
	p := release.Packages[0]
	p["name"], p["version"], p["arch"], p["depends"] = release.Name, version, runtime.GOARCH, p["dependencies"]
	for name, path := range map[string]string{"kvnode": programs.Node, "kvclient": programs.Client} {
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
		cmd.Dir = source
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	debs, err := filepath.Glob(filepath.Join(dir, "*.deb"))
	require.NoError(t, err)
	require.Len(t, debs, 1)
	return debs[0]
}

// dpkgRoot is a directory into which dpkg installs packages.
type dpkgRoot struct {
	t   *testing.T
	dir string
}

func newDpkgRoot(t *testing.T) dpkgRoot {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "var/lib/dpkg/updates"), 0o755))
	require.NoError(t, os.MkdirAll(filepath.Join(root, "var/lib/dpkg/info"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, "var/lib/dpkg/status"), nil, 0o600))
	return dpkgRoot{t, root}
}

// dpkg fails the test if dpkg asks a question, even if this machine is configured to answer it.
func (r dpkgRoot) dpkg(args ...string) {
	r.t.Helper()
	flags := []string{"--root=" + r.dir, "--force-depends,script-chrootless", "--refuse-confold,confnew,confdef"}
	requireCommand(r.t, "dpkg", append(flags, args...)...)
}

func requireCommand(t *testing.T, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func (r dpkgRoot) read(name string) string {
	r.t.Helper()
	text, err := os.ReadFile(filepath.Join(r.dir, name))
	require.NoError(r.t, err)
	return string(text)
}

var configurationFiles = []string{"kvnode.yaml", "kvnode.env", "verify.env"}

// The Debian package installs a user, valid systemd units and the configuration files.
func TestDebianPackage(t *testing.T) {
	slow.Test(t)
	host := newDpkgRoot(t)
	root, read := host.dir, host.read
	host.dpkg("--install", makePackages(t, repository, currentPrograms(t), "1.0.0-dev.1800000000.gfffffff"))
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
	for _, name := range configurationFiles {
		example, err := os.ReadFile(deploy + name)
		require.NoError(t, err)
		require.Equal(t, string(example), read("etc/kvonce/"+name))
	}
}

// Only a purge touches an edited configuration file, and dpkg never asks about one.
func TestPackageUpgradeKeepsEditsWithoutAQuestion(t *testing.T) {
	slow.Test(t)
	programs := released.Programs{Node: "/bin/true", Client: "/bin/true"}
	next := makePackages(t, sourceWithChangedExamples(t), programs, "2.0.0")
	for name, source := range map[string]string{"released": releasedSource(t, released.Latest), "current": repository} {
		t.Run(name, func(t *testing.T) {
			host, old := newDpkgRoot(t), makePackages(t, source, programs, "1.0.0")
			host.dpkg("--install", old)
			for _, file := range configurationFiles {
				require.NoError(t, os.WriteFile(filepath.Join(host.dir, "etc/kvonce", file), []byte("# edited\n"), 0o600))
			}
			for _, args := range [][]string{
				{"--install", next}, {"--install", old}, {"--install", next}, {"--remove", "kvonce"},
			} {
				host.dpkg(args...)
				for _, file := range configurationFiles {
					require.Equal(t, "# edited\n", host.read("etc/kvonce/"+file), args)
				}
			}
			require.NoFileExists(t, filepath.Join(host.dir, "usr/bin/kvnode"))
			host.dpkg("--purge", "kvonce")
			require.NoDirExists(t, filepath.Join(host.dir, "etc/kvonce"))
			require.DirExists(t, filepath.Join(host.dir, "var/lib/kvonce"))
		})
	}
}

// dpkg asks about an edited file only if the packaged version has changed too.
func sourceWithChangedExamples(t *testing.T) string {
	dir := t.TempDir()
	requireCommand(t, "cp", "-R", repository+"/deploy", repository+"/.goreleaser.yaml", repository+"/LICENSE", dir)
	for _, name := range configurationFiles {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "deploy", name), []byte("# a new example\n"), 0o600))
	}
	return dir
}
