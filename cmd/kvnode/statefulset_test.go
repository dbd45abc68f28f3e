//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// statefulSet runs the Kubernetes manifest without Kubernetes. It simulates each pod with a process
// on the loopback interface, and each volume with a directory.
type statefulSet struct {
	t             *testing.T
	dir           string
	base          int
	node, offline container
	files         map[string]string // the edited ConfigMap, which takes effect when the apply method is called
	replicas      int               // takes effect when the apply method is called
	pods          map[int]*exec.Cmd
	clientEnv     []string
	secrets       map[string][]string // the contents of each Secret, in the form NAME=value
}

func newStatefulSet(t *testing.T) *statefulSet {
	s := &statefulSet{t: t, dir: t.TempDir(), base: freeport.Block(t), pods: map[int]*exec.Cmd{}, secrets: map[string][]string{}}
	set := objectOfKind(t, "StatefulSet").Spec
	s.files, s.replicas, s.node = objectOfKind(t, "ConfigMap").Data, set.Replicas, set.Template.Spec.Containers[0]
	var pod struct {
		Spec struct{ Containers []container }
	}
	readYAML(t, "kubernetes-offline.json", &pod)
	s.offline = pod.Spec.Containers[0]
	require.NoError(t, certs.Init(s.dir, "test"))
	require.NoError(t, certs.Issue(s.dir, "kvonce", certs.Node, []string{"127.0.0.1"}))
	return s
}

func objectOfKind(t *testing.T, kind string) object {
	known, _ := objects(t)
	i := slices.IndexFunc(known, func(o object) bool { return o.Kind == kind })
	require.NotEqual(t, -1, i, kind)
	return known[i]
}

func podName(pod int) string { return fmt.Sprint("kvonce-", pod) }

// ordinal returns the number of the pod that a name refers to.
func ordinal(name string) int {
	_, rest, _ := strings.Cut(name, "kvonce-")
	return int(rest[0] - '0')
}

func (s *statefulSet) volume(pod int) string { return filepath.Join(s.dir, fmt.Sprint("volume", pod)) }

// mounts returns a replacer for the placeholders and paths of a pod.
func (s *statefulSet) mounts(pod int) *strings.Replacer {
	return strings.NewReplacer("$(POD)", podName(pod), "POD", podName(pod), "$(NAMESPACE)", "NAMESPACE",
		"/etc/kvonce", s.dir, "/tls", s.dir, "/var/lib/kvonce", s.volume(pod))
}

// address returns the loopback address that simulates a port of a pod.
func (s *statefulSet) address(pod int, port string) string {
	return freeport.Address(s.base + 1 + pod + map[string]int{"4101": 0, "4201": 100, "4301": 200}[port])
}

var podAddress = regexp.MustCompile(`kvonce-\d\.kvonce\.NAMESPACE\.svc:4[123]01`)

// command prepares kvnode or kvclient to run in a container of a pod.
func (s *statefulSet) command(pod int, c container, name string, args ...string) *exec.Cmd {
	build := map[string]func(testing.TB, ...string) string{"kvnode": clustertest.Build, "kvclient": clustertest.BuildClient}
	cmd := exec.CommandContext(s.t.Context(), build[name](s.t))
	for _, arg := range args {
		arg = podAddress.ReplaceAllStringFunc(s.mounts(pod).Replace(arg), func(address string) string {
			host, port, _ := strings.Cut(address, ":")
			return s.address(ordinal(host), port)
		})
		require.NotContains(s.t, arg, ".svc", "every address must be on loopback")
		cmd.Args = append(cmd.Args, arg)
	}
	imageEnv := []string{"KVNODE_DATA_DIR=" + s.volume(pod), "KVNODE_LISTEN_CLIENT=" + s.address(pod, "4101"),
		"KVNODE_LISTEN_RAFT=" + s.address(pod, "4201"), "KVNODE_LISTEN_HTTP=" + s.address(pod, "4301"),
		"KVCLIENT_ENDPOINTS=" + s.address(pod, "4101"), "KVCLIENT_TIMEOUT=30s"}
	for _, source := range c.EnvFrom {
		imageEnv = append(imageEnv, s.secrets[source.SecretRef.Name]...)
	}
	cmd.Dir, cmd.Env = s.dir, slices.Concat(imageEnv, c.environment(s.mounts(pod)), s.clientEnv)
	return cmd
}

// apply publishes the ConfigMap and adjusts the number of pods. As in Kubernetes, running pods are
// not restarted.
func (s *statefulSet) apply() {
	for name, text := range s.files {
		require.NoError(s.t, os.WriteFile(filepath.Join(s.dir, name), []byte(s.mounts(ordinal(name)).Replace(text)), 0o600))
	}
	for pod := range s.pods {
		if pod >= s.replicas {
			s.kill(pod)
		}
	}
	for pod := range s.replicas {
		if s.pods[pod] == nil {
			s.start(pod)
		}
	}
}

func (s *statefulSet) start(pod int) {
	var log lockedbuffer.Buffer
	cmd := s.command(pod, s.node, "kvnode", s.node.Args...)
	cmd.Stderr = &log
	require.NoError(s.t, cmd.Start())
	s.pods[pod] = cmd
	s.t.Cleanup(func() {
		_ = cmd.Wait() // Cancelling the test's context kills the process.
		if s.t.Failed() {
			s.t.Logf("log of %s:\n%s", podName(pod), &log)
		}
	})
}

func (s *statefulSet) kill(pod int) {
	if cmd := s.pods[pod]; cmd != nil {
		_ = cmd.Process.Kill() // the process may have exited already
		_ = cmd.Wait()
		delete(s.pods, pod)
	}
}

func (s *statefulSet) deleteVolume(pod int) {
	s.kill(pod)
	require.NoError(s.t, os.RemoveAll(s.volume(pod)))
}
