package webhooks

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

const (
	secret      = "example-secret"
	waitTimeout = time.Minute
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// receiver describes one of the examples.
type receiver struct {
	name, source string
	requires     string // the name of a required environment variable, or ""
	command      func(t *testing.T) []string
	endpoint     func(*localcluster.Node) string
}

var receivers = []receiver{
	{"go", "go/main.go", "", goCommand, (*localcluster.Node).ClientAddress},
	{"fastapi", "fastapi/receiver.py", "KVONCE_TEST_PYTHON", fastAPICommand, httpEndpoint},
	{"express", "express/receiver.mjs", "KVONCE_TEST_NODE_DIR", expressCommand, httpEndpoint},
}

func httpEndpoint(n *localcluster.Node) string { return "http://" + n.HTTPAddress() }

func goCommand(t *testing.T) []string {
	binary := filepath.Join(t.TempDir(), "receiver")
	out, err := exec.Command("go", "build", "-o", binary, "./go").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return []string{binary}
}

func fastAPICommand(*testing.T) []string {
	return []string{os.Getenv("KVONCE_TEST_PYTHON"), "fastapi/receiver.py"}
}

// expressCommand returns a command that runs a copy of the Express receiver, placed next to a link
// to node_modules. The copy is needed because Node.js resolves imports relative to the importing
// file.
func expressCommand(t *testing.T) []string {
	dir := t.TempDir()
	source, err := os.ReadFile("express/receiver.mjs")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "receiver.mjs"), source, 0o600))
	modules := filepath.Join(os.Getenv("KVONCE_TEST_NODE_DIR"), "node_modules")
	require.NoError(t, os.Symlink(modules, filepath.Join(dir, "node_modules")))
	return []string{"node", filepath.Join(dir, "receiver.mjs")}
}

// installedReceivers returns the receivers that can run, and reports the others as skipped.
func installedReceivers(t *testing.T) (installed []receiver) {
	for _, r := range receivers {
		if r.requires == "" || os.Getenv(r.requires) != "" {
			installed = append(installed, r)
			continue
		}
		t.Run(r.name, func(t *testing.T) { t.Skipf("set %s to test this receiver", r.requires) })
	}
	return installed
}

// service represents the running instances of one receiver.
type service struct {
	name      string
	addresses []string
	processes []*os.Process
	stdout    string // the file to which all instances append
}

func (r receiver) start(t *testing.T, c *localcluster.Cluster, token string, instances int, stderr io.Writer) *service {
	s := &service{name: r.name, stdout: filepath.Join(t.TempDir(), "stdout")}
	stdout, err := os.OpenFile(s.stdout, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(t, err)
	defer stdout.Close()
	var endpoints []string
	for _, n := range c.Nodes() {
		endpoints = append(endpoints, r.endpoint(n))
	}
	command, basePort := r.command(t), freeport.Block(t)
	for port := basePort + 1; port <= basePort+instances; port++ {
		cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
		cmd.Env = append(os.Environ(), fmt.Sprint("PORT=", port), "WEBHOOK_SECRET="+secret,
			"KVONCE_ENDPOINTS="+strings.Join(endpoints, ","))
		if token != "" {
			cmd.Env = append(cmd.Env, "KVONCE_TOKEN="+token)
		}
		// Unbuffered, Python writes a line in pieces, which interleave with another instance's.
		cmd.Env = append(cmd.Env, "PYTHONUNBUFFERED=")
		cmd.Stdout, cmd.Stderr = stdout, stderr
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // Cancelling the context has already killed the process.
		s.processes = append(s.processes, cmd.Process)
		s.addresses = append(s.addresses, freeport.Address(port))
	}
	for _, address := range s.addresses {
		require.Eventually(t, func() bool { return isListening(address) }, waitTimeout, 20*time.Millisecond, r.name)
	}
	return s
}

func isListening(address string) bool {
	conn, err := net.Dial("tcp", address)
	return err == nil && conn.Close() == nil
}

// handled returns the number of times that each delivery was handled, for the delivery IDs that
// start with prefix.
func (s *service) handled(t *testing.T, prefix string) map[string]int {
	out, err := os.ReadFile(s.stdout)
	require.NoError(t, err)
	counts := map[string]int{}
	for line := range strings.SplitSeq(string(out), "\n") {
		if id, ok := strings.CutPrefix(line, "handled "); ok && strings.HasPrefix(id, prefix) {
			counts[id]++
		}
	}
	return counts
}

// delivery is a webhook request. Empty headers are omitted.
type delivery struct{ id, body, signature string }

func sign(secret, body string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(body))
	return "sha256=" + hex.EncodeToString(mac.Sum(nil))
}

// signed returns a delivery with a valid signature. The signature no longer matches if a receiver
// re-encodes the JSON.
func signed(id string) delivery {
	const body = "{ \"action\":  \"opened\",\n\"title\": \"caf\u00e9\" }"
	return delivery{id, body, sign(secret, body)}
}

// Like a real webhook provider, this HTTP client uses a new connection for each delivery.
var sender = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}

// post sends d to an instance and returns the status.
func (s *service) post(t *testing.T, instance int, d delivery) int {
	url := "http://" + s.addresses[instance%len(s.addresses)] + "/webhook"
	request, err := http.NewRequest(http.MethodPost, url, strings.NewReader(d.body))
	require.NoError(t, err)
	for name, value := range map[string]string{
		"Content-Type": "application/json", "X-GitHub-Delivery": d.id, "X-Hub-Signature-256": d.signature,
	} {
		if value != "" {
			request.Header.Set(name, value)
		}
	}
	response, err := sender.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	return response.StatusCode
}

// deliver repeats a delivery until it is acknowledged.
func (s *service) deliver(t *testing.T, instance int, id string) {
	deadline := time.Now().Add(waitTimeout)
	for status := s.post(t, instance, signed(id)); status != http.StatusOK; status = s.post(t, instance, signed(id)) {
		require.Contains(t, retryStatuses, status, id)
		require.True(t, time.Now().Before(deadline), "%s still gets status %d", id, status)
		time.Sleep(20 * time.Millisecond)
	}
}

var retryStatuses = []int{http.StatusConflict, http.StatusServiceUnavailable, http.StatusGatewayTimeout}
