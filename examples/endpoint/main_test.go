package main

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const guide = "docs/messages/middleware.md"

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestGuideShowsTheWholeProgram(t *testing.T) {
	source := doctest.Read(t, "examples/endpoint/main.go")
	require.Equal(t, source[strings.Index(source, "package main"):], doctest.Blocks(t, guide, "excerpt")[0].Text)
}

func TestEndpointChargesOnce(t *testing.T) {
	s := newService(t)
	first := s.start()
	require.Equal(t, doctest.Blocks(t, guide, "responses")[0].Text, s.run("send-request"))
	require.NoError(t, first.Process.Signal(syscall.SIGTERM))
	require.NoError(t, first.Wait())

	s.start()
	require.Equal(t, "charged 201\ncharged 201\n", s.run("send-request"))
	require.Equal(t, 1, s.charges())
}

func TestKilledRequestWaitsForAnOperator(t *testing.T) {
	slow.Test(t)
	s := newService(t)
	s.env = append(s.env, "PATH="+filepath.Dir(clustertest.BuildClient(t))+":"+os.Getenv("PATH"))
	first, caller := s.start(), s.shell("send-request")
	require.NoError(t, caller.Start())
	s.await(func() bool { return s.charges() == 1 })
	require.NoError(t, first.Process.Kill())
	require.Error(t, first.Wait())
	require.Error(t, caller.Wait())

	s.start()
	s.await(func() bool { return strings.Contains(s.run("send-request"), "UNCERTAIN") })
	require.Contains(t, s.run("find-request"), "order-9527")
	s.run("resolve-request")
	require.Equal(t, "charged 200\ncharged 200\n", s.run("send-request"))
	require.Equal(t, 1, s.charges())
}

// service is the example's binary, with a cluster of its own.
type service struct {
	t               *testing.T
	binary, address string
	env             []string
	stdout          lockedbuffer.Buffer
}

func newService(t *testing.T) *service {
	s := &service{t: t, binary: filepath.Join(t.TempDir(), "endpoint"), address: freeport.Address(freeport.Block(t) + 1)}
	out, err := exec.Command("go", "build", "-o", s.binary, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	node := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()[0]
	s.env = append(os.Environ(), "LISTEN="+s.address, "KVONCE_ENDPOINTS="+node, "KVCLIENT_ENDPOINTS="+node)
	return s
}

func (s *service) start() *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), s.binary)
	cmd.Env, cmd.Stdout, cmd.Stderr = s.env, &s.stdout, s.t.Output()
	require.NoError(s.t, cmd.Start())
	s.t.Cleanup(func() { _ = cmd.Wait() }) // Cancelling the context has already killed the process.
	s.await(func() bool {
		conn, err := net.Dial("tcp", s.address)
		return err == nil && conn.Close() == nil
	})
	return cmd
}

// shell returns the command for the guide's block that has the marker.
func (s *service) shell(marker string) *exec.Cmd {
	script := strings.ReplaceAll(doctest.Blocks(s.t, guide, marker)[0].Text, "127.0.0.1:8080", s.address)
	cmd := exec.CommandContext(s.t.Context(), "bash", "-e", "-c", script)
	cmd.Env = s.env
	return cmd
}

func (s *service) run(marker string) string {
	out, err := s.shell(marker).CombinedOutput()
	require.NoError(s.t, err, "%s", out)
	return string(out)
}

func (s *service) charges() int { return strings.Count(s.stdout.String(), "charging") }

func (s *service) await(condition func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(100 * time.Millisecond) {
		require.True(s.t, time.Now().Before(deadline), "timed out")
	}
}
