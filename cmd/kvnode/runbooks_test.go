//go:build unix

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The Kubernetes runbooks work one after another, on a scaled cluster with TLS and authentication.
func TestKubernetesRunbooks(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	o := &operator{statefulSet: newStatefulSet(t), count: 4}
	o.turnOnBackup()
	o.issueRootToken()
	o.exec(0, "kvclient put k first")
	o.follow("kubernetes-capacity", "kubernetes-add", "kubernetes-replace")
	o.requireCluster(4, "first")

	o.exec(0, "kvclient put k saved")
	o.exec(0, "kvclient put marker shipped")
	o.await(0, "kvnode backup verify --identity backup.key "+o.location(), func(out string) bool { return strings.Contains(out, " 2 keys") })
	o.follow("kubernetes-stop", "kubernetes-restore", "kubernetes-rejoin")
	o.resumeConsumers()
	o.requireCluster(4, "saved")
	for pod := range 4 {
		o.requireOldData(pod, "/var/lib/kvonce")
	}

	o.exec(0, "kvclient put k newest")
	o.requireCluster(4, "newest")
	o.kill(1)
	o.deleteVolume(2)
	o.deleteVolume(3)
	o.requireNoDeletionWithoutQuorum("kubernetes-replace")
	o.requireNoDeletionWithoutQuorum("kubernetes-remove")
	o.follow("kubernetes-stop", "kubernetes-recover", "kubernetes-rejoin")
	o.resumeConsumers()
	o.requireCluster(4, "newest")
	o.requireOldData(1, "/var/lib/kvonce/restore-1")

	o.follow("kubernetes-replace", "kubernetes-remove")
	o.requireCluster(3, "newest")
}

// operator follows the runbooks in docs/operations/containers.md.
type operator struct {
	*statefulSet
	count int // the number of replicas before all pods are stopped
}

func (o *operator) location() string { return filepath.Join(o.dir, "store") }

// turnOnBackup creates the documented Secret, with a directory in place of the bucket. It then
// starts the pods and runs the documented check.
func (o *operator) turnOnBackup() {
	key, err := age.GenerateX25519Identity()
	require.NoError(o.t, err)
	require.NoError(o.t, os.WriteFile(filepath.Join(o.dir, "backup.key"), []byte(key.String()), 0o600))
	values := strings.NewReplacer(documentedLocation, o.location(), "AGE_PUBLIC_KEY", key.Recipient().String())
	commands := doctest.Commands(o.t, containersPage, "kubernetes-backup")
	words := strings.Fields(values.Replace(commands[0]))
	for i, word := range words {
		if word == "--from-literal" {
			o.secrets[words[4]] = append(o.secrets[words[4]], words[i+1])
		}
	}
	o.apply()
	o.run(commands[len(commands)-1])
}

// issueRootToken checks that the new cluster denies anonymous callers, and then gives the pods'
// kvclient the output of the documented command.
func (o *operator) issueRootToken() {
	o.exec(0, "kvnode admin ready")
	out, err := o.command(0, o.node, "kvclient", "auth", "enable").CombinedOutput()
	require.Error(o.t, err, "%s", out)
	require.Contains(o.t, string(out), "UNAUTHENTICATED")

	step := doctest.Commands(o.t, containersPage, "kubernetes-token")[0]
	command := regexp.MustCompile(`kubectl exec kvonce-0 -- ([^)]+)`).FindStringSubmatch(step)[1]
	o.clientEnv = []string{"KVCLIENT_TOKEN=" + o.exec(0, command)}
}

const documentedLocation = "s3://BUCKET/PREFIX"

// steps returns a runbook's commands and manifest edits. Manifest edits can be recognized by their
// indentation. Commands joined by && count as one step.
func (o *operator) steps(runbook string) (steps []string) {
	for _, block := range doctest.Blocks(o.t, containersPage, runbook) {
		lines := block.Commands()
		if block.Language == "yaml" {
			lines = slices.Collect(strings.Lines(strings.ReplaceAll(block.Text, "COUNT", strconv.Itoa(o.count))))
		}
		for _, line := range lines {
			steps = append(steps, strings.ReplaceAll(line, "kvonce-N", podName(1)))
			for pod := 2; pod < o.count && strings.Contains(line, "kvonce-N"); pod++ {
				steps = append(steps, strings.ReplaceAll(line, "kvonce-N", podName(pod)))
			}
		}
	}
	require.NotEmpty(o.t, steps, runbook)
	return steps
}

func (o *operator) follow(runbooks ...string) {
	for _, runbook := range runbooks {
		for _, step := range o.steps(runbook) {
			o.t.Log(step)
			if strings.HasPrefix(step, " ") {
				o.edit(step)
				continue
			}
			for command := range strings.SplitSeq(step, "&&") {
				o.run(strings.TrimSpace(command))
			}
		}
	}
}

func (o *operator) edit(line string) {
	var edit struct {
		Replicas *int
		Files    map[string]string `yaml:",inline"`
	}
	edit.Files = o.files
	require.NoError(o.t, yaml.Unmarshal([]byte(line), &edit))
	if edit.Replicas != nil {
		o.replicas = *edit.Replicas
	}
}

func (o *operator) run(command string) {
	switch words := strings.Fields(command); {
	case command == "kubectl apply -f deploy/kubernetes.yaml":
		o.apply()
	case strings.HasPrefix(command, "kubectl wait --for=delete pod "):
		require.Empty(o.t, o.pods)
	case strings.HasPrefix(command, "kubectl delete pvc "):
		o.deleteVolume(ordinal(words[3]))
	case strings.HasPrefix(command, "kubectl delete pod "):
		o.kill(ordinal(words[3]))
		o.start(ordinal(words[3]))
	case strings.HasPrefix(command, "kubectl exec "):
		o.exec(ordinal(words[2]), strings.Join(words[4:], " "))
	case words[0] == "offline":
		require.Empty(o.t, o.pods)
		// Skip the command if the pod's volume no longer exists.
		if _, err := os.Stat(o.volume(ordinal(words[1]))); err == nil {
			o.runOffline(ordinal(words[1]), strings.Join(words[2:], " "))
		}
	default:
		require.Fail(o.t, "unknown command in a runbook", command)
	}
}

// exec repeats a command in a pod until it succeeds, and returns its output.
func (o *operator) exec(pod int, command string) string {
	return o.await(pod, command, func(string) bool { return true })
}

// await repeats a command in a pod until it succeeds with the wanted output.
func (o *operator) await(pod int, command string, wanted func(string) bool) string {
	words := strings.Fields(command)
	for deadline := time.Now().Add(2 * clustertest.ReadyTimeout); ; time.Sleep(200 * time.Millisecond) {
		var errs bytes.Buffer
		cmd := o.command(pod, o.node, words[0], words[1:]...)
		cmd.Stderr = &errs
		out, err := cmd.Output()
		if text := strings.TrimSpace(string(out)); err == nil && wanted(text) {
			return text
		}
		require.True(o.t, time.Now().Before(deadline), "%s: %v\n%s%s", command, err, out, &errs)
	}
}

// runOffline runs kvnode in the same way as the runbooks' shell function "offline".
func (o *operator) runOffline(pod int, command string) {
	args, input, redirected := strings.Cut(strings.ReplaceAll(command, documentedLocation, o.location()), " < ")
	cmd := o.command(pod, o.offline, "kvnode", strings.Fields(args)...)
	if redirected {
		data, err := os.ReadFile(filepath.Join(o.dir, input))
		require.NoError(o.t, err)
		cmd.Stdin = bytes.NewReader(data)
	}
	out, err := cmd.CombinedOutput()
	require.NoError(o.t, err, "%s: %s", command, out)
}

func (o *operator) resumeConsumers() {
	require.Contains(o.t, o.exec(0, "kvclient status"), "all consumers are paused")
	o.follow("kubernetes-resume")
	o.exec(0, "kvclient inbox process payments after-resume")
}

// requireCluster waits until every pod is a ready voter and holds the expected value.
func (o *operator) requireCluster(size int, value string) {
	require.Len(o.t, o.pods, size)
	for pod := range size {
		o.exec(pod, "kvnode admin ready")
		o.await(pod, "kvclient get k --consistency serializable", func(out string) bool { return out == value })
	}
	voter := regexp.MustCompile(`(?m)^kvonce-\w+\s+true\s`)
	o.await(0, "kvclient member list", func(out string) bool { return len(voter.FindAllString(out, -1)) == size })
}

// requireNoDeletionWithoutQuorum checks that a runbook cannot delete a volume while the cluster has
// no quorum. Each deletion must be guarded by a command that fails without a quorum.
func (o *operator) requireNoDeletionWithoutQuorum(runbook string) {
	for _, step := range o.steps(runbook) {
		if !strings.Contains(step, "delete pvc") {
			continue
		}
		guard, _, _ := strings.Cut(step, "&&")
		args, found := strings.CutPrefix(guard, "kubectl exec kvonce-0 -- kvclient ")
		require.True(o.t, found, "unguarded deletion: %s", step)
		out, err := o.command(0, o.node, "kvclient", strings.Fields(args+" --timeout 2s")...).CombinedOutput()
		require.Error(o.t, err, "%s", out)
		require.NotEqual(o.t, 2, exitOf(o.t, err), "a usage error proves nothing: %s", out)
	}
}

// requireOldData checks that an earlier data directory of a pod could still be recovered.
func (o *operator) requireOldData(pod int, dir string) {
	code, out, errs := runMain(nil, "recover", "--data-dir", o.mounts(pod).Replace(dir))
	require.Zero(o.t, code, errs)
	require.Regexp(o.t, `keys +[12]\n`, out) // a follower may have stopped before the second key
}
