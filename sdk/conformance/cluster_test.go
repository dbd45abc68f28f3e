//go:build unix

package conformance

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// These limits are small, so that the test cases can reach them cheaply.
const (
	pageKeys    = 10
	resultBytes = 64 << 10
)

// cluster consists of three kvnode processes with TLS and authentication, and a spare node that can
// join.
type cluster struct {
	*localcluster.Cluster
	programs released.Programs
	dir      string
	certs    string
	roots    *x509.CertPool
	members  []*localcluster.Node
	http     *http.Client
	// tokens holds the token of each user: "root", "app" (access to all keys and messages) and
	// "reader" (read-only access).
	tokens map[string]string
	// unprefixedKeys must be held by any test case that uses keys outside its unique prefix.
	unprefixedKeys sync.Mutex
}

func currentVersion(t *testing.T) released.Programs {
	return released.Programs{Node: clustertest.Build(t), Client: clustertest.BuildClient(t)}
}

func startCluster(t *testing.T, programs released.Programs, flags ...string) *cluster {
	c := &cluster{programs: programs, dir: clustertest.TempDir(t), certs: newCA(t, "n1", "n2", "n3", "n4")}
	var err error
	c.Cluster, err = localcluster.New(localcluster.Config{
		Binary: programs.Node, Nodes: 4, BasePort: freeport.Block(t), DataDir: c.dir, Site: site{c},
		Flags: append([]string{"--require-tls", "--tls-ca=" + c.caFile(),
			fmt.Sprint("--setting=page_keys=", pageKeys), fmt.Sprint("--setting=inbox_result_bytes=", resultBytes)}, flags...),
	})
	require.NoError(t, err)
	c.members = c.Nodes()[:3]
	c.trustCA(t)
	c.supervise(t)
	c.start(t, c.members...)
	c.enableAuthentication(t)
	return c
}

func (c *cluster) caFile() string { return filepath.Join(c.certs, certs.AuthorityCertificate) }

func (c *cluster) trustCA(t *testing.T) {
	ca, err := os.ReadFile(c.caFile())
	require.NoError(t, err)
	c.roots = x509.NewCertPool()
	require.True(t, c.roots.AppendCertsFromPEM(ca))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.roots}, MaxIdleConnsPerHost: 32}
	t.Cleanup(transport.CloseIdleConnections)
	c.http = &http.Client{Transport: transport}
}

// supervise runs the cluster's supervisors until the test ends.
func (c *cluster) supervise(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan error)
	go func() { stopped <- c.Run(ctx) }()
	t.Cleanup(func() {
		for _, n := range c.members {
			if t.Failed() {
				t.Logf("end of the log of %s:\n%s", n.ID(), n.LogTail())
			}
			_, err := n.Kill(ctx) // a graceful shutdown would wait for open connections
			assert.NoError(t, err)
		}
		cancel()
		assert.NoError(t, <-stopped)
	})
}

// start starts nodes and waits until the cluster is ready.
func (c *cluster) start(t *testing.T, nodes ...*localcluster.Node) {
	for _, n := range nodes {
		require.NoError(t, n.Start(t.Context()))
	}
	clustertest.WaitReady(t, c.Cluster)
}

func (c *cluster) kill(t *testing.T, nodes ...*localcluster.Node) {
	for _, n := range nodes {
		_, err := n.Kill(t.Context())
		require.NoError(t, err)
	}
}

func (c *cluster) enableAuthentication(t *testing.T) {
	c.tokens = map[string]string{}
	c.tokens["root"] = c.kvclient(t, "auth", "enable")
	for user, permissions := range map[string][]string{"app": {"--write=*", "--write-messages=*"}, "reader": {"--read=*"}} {
		c.kvclient(t, append([]string{"role", "set", user}, permissions...)...)
		c.kvclient(t, "user", "set", user, user)
		c.tokens[user] = c.kvclient(t, "token", "create", user)
	}
}

// kvclient runs a command as root and returns its output.
func (c *cluster) kvclient(t *testing.T, args ...string) string {
	t.Helper()
	output, err := c.tryKvclient(args...)
	require.NoError(t, err)
	return output
}

func (c *cluster) tryKvclient(args ...string) (string, error) {
	var addresses []string
	for _, n := range c.members {
		addresses = append(addresses, n.ClientAddress())
	}
	cmd := exec.Command(c.programs.Client, args...)
	cmd.Env = []string{"KVCLIENT_ENDPOINTS=" + strings.Join(addresses, ","), "KVCLIENT_TLS_CA=" + c.caFile(),
		"KVCLIENT_TIMEOUT=" + waitTimeout.String()}
	if token := c.tokens["root"]; token != "" {
		cmd.Env = append(cmd.Env, "KVCLIENT_TOKEN="+token)
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("kvclient %v: %w: %s", args, err, &stderr)
	}
	return strings.TrimSpace(string(output)), nil
}

// urls returns the members' HTTP endpoints.
func (c *cluster) urls() (urls []string) {
	for _, n := range c.members {
		urls = append(urls, "https://"+n.HTTPAddress())
	}
	return urls
}

// spare returns the node that is not an initial member.
func (c *cluster) spare() *localcluster.Node { return c.Node("n4") }

// initialCluster returns the flag with which the members form a new cluster.
func (c *cluster) initialCluster() string {
	var peers []string
	for _, n := range c.members {
		peers = append(peers, n.ID()+"="+n.RaftAddress())
	}
	return "--initial-cluster=" + strings.Join(peers, ",")
}

// site starts each node with the cluster's current binary and membership.
type site struct{ *cluster }

func (site) Host(string) string         { return "127.0.0.1" }
func (s site) LogPath(id string) string { return filepath.Join(s.dir, id+".log") }

// Dial opens a TLS connection. Package localcluster leaves TLS to the site implementation.
func (s site) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: s.roots, NextProtos: []string{"h2"}}}
	return dialer.DialContext(ctx, "tcp", address)
}

func (s site) Start(id string, cmd *exec.Cmd) error {
	membership := s.initialCluster()
	if !slices.Contains(s.members, s.Node(id)) {
		membership = "--join"
	}
	certificate := filepath.Join(s.certs, id)
	cmd.Path = s.programs.Node
	cmd.Args = slices.DeleteFunc(cmd.Args, func(arg string) bool { return strings.HasPrefix(arg, "--initial-cluster=") })
	cmd.Args = append(cmd.Args, membership, "--tls-cert="+certificate+".crt", "--tls-key="+certificate+".key")
	return cmd.Start()
}
