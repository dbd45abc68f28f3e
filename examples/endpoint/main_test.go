package main

import (
	"io"
	"net"
	"net/http"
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

const (
	guide       = "docs/messages/cluster-middleware.md"
	guideKey    = "order-9527"
	guideAmount = "amount=100"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestGuideShowsTestedCode(t *testing.T) {
	doctest.Excerpts(t, guide, "examples/endpoint/main.go")
}

func TestEndpointChargesOnce(t *testing.T) {
	s := newService(t)
	first := s.start(&s.stdout)
	require.Equal(t, doctest.Blocks(t, guide, "responses")[0].Text, s.run("send-request"))
	require.NoError(t, first.Process.Signal(syscall.SIGTERM))
	require.NoError(t, first.Wait())

	s.start(&s.stdout)
	require.Equal(t, "charged 201\ncharged 201\n", s.run("send-request"))
	require.Equal(t, 1, s.charges())
}

func TestRetrySucceedsOnceTheProviderIsReachable(t *testing.T) {
	slow.Test(t)
	s := newService(t)
	obstacle := filepath.Join(s.dir, "charges.txt")
	require.NoError(t, os.Mkdir(obstacle, 0o700))
	s.start(&s.stdout)
	require.Equal(t, 2, strings.Count(s.run("send-request"), " 503\n"))
	require.NoError(t, os.Remove(obstacle))
	require.Equal(t, "charged 201\ncharged 201\n", s.run("send-request"))
	require.Equal(t, 1, s.charges())
}

func TestCorrectedRequestCanKeepItsKey(t *testing.T) {
	slow.Test(t)
	s := newService(t)
	s.start(&s.stdout)
	s.amount = "amount=ten"
	require.Contains(t, s.run("send-request"), " 400\n")
	s.amount = guideAmount
	require.Equal(t, "charged 201\ncharged 201\n", s.run("send-request"))
}

func TestEndpointServesNoDebugRoutes(t *testing.T) {
	s := newService(t)
	s.start(&s.stdout)
	response, err := http.Get("http://" + s.address + "/debug/requests")
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, http.StatusNotFound, response.StatusCode)
}

func TestKilledRequestWaitsForAnOperator(t *testing.T) {
	slow.Test(t)
	s := newServiceWithUncertainRequest(t)
	require.Contains(t, s.run("find-request"), s.key)
	s.run("resolve-request")
	require.Equal(t, "charged 200\ncharged 200\n", s.run("send-request"))
	require.Zero(t, s.charges())
}

func TestRequestRunsAfterABulkRepair(t *testing.T) {
	slow.Test(t)
	s := newServiceWithUncertainRequest(t)
	s.run("list-requests")
	s.run("resolve-requests")
	require.Equal(t, "charged 201\ncharged 201\n", s.run("send-request"))
	require.Equal(t, 1, s.charges())
}

func newServiceWithUncertainRequest(t *testing.T) *service {
	s := newService(t)
	s.env = append(s.env, "PATH="+filepath.Dir(clustertest.BuildClient(t))+":"+os.Getenv("PATH"))
	s.key = "order-9528"

	// SIGPIPE kills the process when its handler prints. A signal from the test could arrive too late.
	reader, broken, err := os.Pipe()
	require.NoError(t, err)
	defer broken.Close()
	require.NoError(t, reader.Close())
	first := s.start(broken)
	require.Error(t, s.shell("send-request").Run())
	require.ErrorContains(t, first.Wait(), "broken pipe")

	s.start(&s.stdout)
	s.await(func() bool { return strings.Contains(s.run("send-request"), "UNCERTAIN") })
	return s
}

// service is the example's binary, with a cluster of its own.
type service struct {
	t               *testing.T
	binary, address string
	dir             string
	key, amount     string // replace those of the guide's request
	env             []string
	stdout          lockedbuffer.Buffer
}

func newService(t *testing.T) *service {
	s := &service{t: t, binary: filepath.Join(t.TempDir(), "endpoint"), address: freeport.Address(freeport.Block(t) + 1)}
	s.dir, s.key, s.amount = t.TempDir(), guideKey, guideAmount
	out, err := exec.Command("go", "build", "-o", s.binary, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	node := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()[0]
	s.env = append(os.Environ(), "LISTEN="+s.address, "KVONCE_ENDPOINTS="+node, "KVCLIENT_ENDPOINTS="+node)
	return s
}

func (s *service) start(stdout io.Writer) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), s.binary)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.dir, s.env, stdout, s.t.Output()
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
	localize := strings.NewReplacer("127.0.0.1:8080", s.address, "Key: "+guideKey, "Key: "+s.key, guideAmount, s.amount)
	script := localize.Replace(doctest.Blocks(s.t, guide, marker)[0].Text)
	cmd := exec.CommandContext(s.t.Context(), "bash", "-e", "-c", script)
	cmd.Dir, cmd.Env = s.dir, s.env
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
