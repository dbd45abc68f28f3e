//go:build unix

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"text/template"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// shipped returns the contents of a deployment file. The name is relative to deploy/.
func shipped(t *testing.T, name string) string {
	text, err := os.ReadFile(deploy + name)
	require.NoError(t, err)
	return string(text)
}

// shippedNumber returns the number that the pattern captures in a file under deploy/.
func shippedNumber(t *testing.T, name, pattern string) float64 {
	match := regexp.MustCompile(pattern).FindStringSubmatch(shipped(t, name))
	require.NotNil(t, match, "%s lacks %s", name, pattern)
	n, err := strconv.ParseFloat(match[1], 64)
	require.NoError(t, err)
	return n
}

// This test applies the formulas from docs/operations/capacity.md, assuming that every quota is
// fully used.
func TestShippedQuotasFitMemoryAndDisk(t *testing.T) {
	const statedDisk = `(\d+) GiB of disk`
	for name, gib := range map[string]struct{ memory, disk string }{
		"kubernetes.yaml": {`limits: \{memory: (\d+)Gi`, `storage: (\d+)Gi`},
		"compose.yaml":    {`mem_limit: (\d+)g`, statedDisk},
		"kvnode.yaml":     {`(\d+) GiB of memory`, statedDisk},
	} {
		quota := func(setting string) float64 { return shippedNumber(t, name, setting+`[=:] ?(\d+)`) }
		resident := quota("key_space_bytes") + quota("inbox_memory_bytes") + quota("total_answer_bytes") +
			350*quota("inbox_entities") + capacity.ClientBytes*quota("max_clients") +
			capacity.TombstoneBytes*quota("max_tombstones")
		memory := capacity.Memory(quota("inbox_records"), resident)
		goMemLimit := 0.9 * shippedNumber(t, name, gib.memory) * (1 << 30)
		require.Less(t, memory/1.25, 0.7*goMemLimit, "%s: live data would raise the memory warning", name)

		// Large results occupy their full size on disk, so in the worst case the archive grows to
		// inbox_bytes.
		disk := capacity.Disk(capacity.Archive(0, quota("inbox_bytes")), resident)
		usable := 0.9 * shippedNumber(t, name, gib.disk) * (1 << 30)
		require.Less(t, disk, usable, name)
		require.NotContains(t, strings.ToLower(shipped(t, name)), "backup-dir", "the estimate leaves no space for backups")

		require.Less(t, 350*quota("inbox_records"), quota("inbox_bytes"), "%s: typical records must fit", name)
		require.Less(t, quota("http_key_records"), quota("inbox_records")/2, name)
		require.Less(t, quota("http_key_bytes"), quota("inbox_bytes")/2, name)
		// It enables the shares, and must not hold back a consumer after inbox_bytes has been raised.
		require.EqualValues(t, fsm.InboxConsumerBytes.MaxAt(3), quota("inbox_consumer_bytes"), name)
	}
}

// Kubernetes rejects any change to the volumeClaimTemplates of an existing StatefulSet.
func TestVolumeClaimSizeIsUnchangedFromEarlierReleases(t *testing.T) {
	require.EqualValues(t, 10, shippedNumber(t, "kubernetes.yaml", `storage: (\d+)Gi`))
}

func TestHealthCheckFailsOutsideACluster(t *testing.T) {
	slow.Test(t)
	var check []string
	_, command, _ := strings.Cut(instruction(t, shipped(t, "Dockerfile"), "HEALTHCHECK"), "CMD ")
	require.NoError(t, json.Unmarshal([]byte(command), &check))
	dir, base := t.TempDir(), freeport.Block(t)
	start(t, "--id=n4", "--join", "--data-dir="+dir, "--listen-client="+freeport.Address(base+1),
		"--listen-raft="+freeport.Address(base+2), "--listen-http="+freeport.Address(base+3))
	env := []string{"KVNODE_DATA_DIR=" + dir}
	require.Eventually(t, func() bool {
		code, _, _ := runMain(env, "admin", "state")
		return code == 0
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
	code, _, errs := runMain(env, check[1:]...)
	require.Equal(t, 1, code, "Docker takes 1 to mean unhealthy")
	require.Contains(t, errs, "not ready")
}

// The default directories hold private keys and data, and may be created anywhere in the source
// tree.
func TestDefaultDirectoriesAreIgnoredByGitAndDocker(t *testing.T) {
	for _, topic := range []string{"certs", "local", "restore"} {
		_, help, _ := runMain(nil, "help", topic)
		dir := regexp.MustCompile(`default\s+"?(?:\./)?(kvonce-\w+)`).FindStringSubmatch(help)
		require.NotNil(t, dir, help)
		require.Contains(t, strings.Fields(shipped(t, "../.gitignore")), dir[1]+"/")
		require.Contains(t, strings.Fields(shipped(t, "../.dockerignore")), "**/"+dir[1]+"/")
	}
}

// Parallel builds of the same image tag conflict with each other.
func TestComposeBuildsEachTagOnce(t *testing.T) {
	var file struct {
		Services map[string]struct {
			Image string
			Build any
		}
	}
	readYAML(t, "compose.yaml", &file)
	var tags []string
	for name, s := range file.Services {
		if s.Build != nil {
			tag := cmp.Or(s.Image, "kvonce-"+name)
			require.NotContains(t, tags, tag)
			tags = append(tags, tag)
		}
	}
	require.NotEmpty(t, tags)
}

// Go reads the listen backlog from /proc/sys, which ProcSubset=pid hides.
func TestSystemdUnitDoesNotCapTheListenBacklog(t *testing.T) {
	require.NotRegexp(t, `(?m)^\s*ProcSubset\s*=\s*pid`, shipped(t, "kvonce.service"))
}

// By default, systemd gives up after five quick failures, such as those on a full disk.
func TestSystemdRestartsUnlessTheNodeNeedsAnOperator(t *testing.T) {
	unit, service, _ := strings.Cut(shipped(t, "kvonce.service"), "\n[Service]\n")
	require.Contains(t, unit, "\nStartLimitIntervalSec=0\n")
	require.Contains(t, service, "\nRestart=always\n")
	require.Contains(t, service, fmt.Sprintf("\nRestartPreventExitStatus=%d %d\n", node.ExitUsage, node.ExitDoNotRestart))
}

// Without the "-", systemd does not start a service while the path is missing.
func TestDocumentedWritablePathsAreOptional(t *testing.T) {
	for _, page := range append(doctest.Pages(t), "deploy/kvnode.yaml") {
		require.Empty(t, regexp.MustCompile(`ReadWritePaths=[^-].*`).FindString(doctest.Read(t, page)), page)
	}
}

// Kubernetes replaces a healthy pod even while another is down.
func TestDocumentedRolloutsCheckTheStatusFirst(t *testing.T) {
	rollouts := 0
	for _, block := range doctest.AllBlocks(t, containersPage) {
		for _, command := range block.Commands() {
			if regexp.MustCompile(`kubectl (rollout restart|delete) statefulset`).MatchString(command) {
				require.Regexp(t, `^kubectl rollout status statefulset kvonce &&\s+kubectl (rollout restart|delete)`, command)
				rollouts++
			}
		}
	}
	require.NotZero(t, rollouts)
}

// These are the ports of "kvnode local", which the clients use by default.
func TestComposePublishesClientPortsOnlyOnLoopback(t *testing.T) {
	var file struct {
		Services map[string]struct{ Ports []string }
	}
	readYAML(t, "compose.yaml", &file)
	for _, n := range []string{"1", "2", "3"} {
		require.Equal(t, []string{"127.0.0.1:410" + n + ":4101", "127.0.0.1:430" + n + ":4301"}, file.Services["n"+n].Ports)
	}
}

// A pod's root file system is read-only, which includes the image's /tmp.
func TestPodsHaveATemporaryDirectory(t *testing.T) {
	for _, name := range []string{"kubernetes.yaml", "kubernetes-offline.json"} {
		require.True(t, regexp.MustCompile(`mountPath"?: "?/tmp\b`).MatchString(shipped(t, name)), name)
	}
}

func TestSnapshotVersionsSortByCommitTime(t *testing.T) {
	var file struct {
		Snapshot struct {
			Template string `yaml:"version_template"`
		}
	}
	readYAML(t, "../.goreleaser.yaml", &file)
	parsed, err := template.New("").Option("missingkey=error").Parse(file.Snapshot.Template)
	require.NoError(t, err)
	version := func(seconds int, hash string) string {
		var out strings.Builder
		require.NoError(t, parsed.Execute(&out, map[string]any{"CommitTimestamp": seconds, "ShortCommit": hash}))
		return out.String()
	}
	// For numbers of equal length, string comparison gives the same order as dpkg and rpm.
	older, newer := version(1_800_000_000, "fffffff"), version(1_800_000_001, "aaaaaaa")
	require.Less(t, older, newer)
	require.Regexp(t, `^\d+\.\d+\.\d+-dev\.`, older, "a snapshot is a prerelease of the next version")
}
