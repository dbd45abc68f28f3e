package localcluster_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// secretValue is the value of the key "secret", which the user "reader" is not allowed to read.
const secretValue = "treasure"

// securedCluster is a cluster with TLS and authentication enabled. The user "root" has all
// permissions, and "reader" can read keys with the prefix "open/". Its methods return what an
// unauthorized caller would receive.
type securedCluster struct {
	*localcluster.Cluster
	t        *testing.T
	dir      string      // directory of the cluster's CA
	trust    *tls.Config // client config without a client certificate
	tokens   map[string]string
	root     *client.Client
	nextNode int
}

func startSecured(t *testing.T) *securedCluster {
	data := clustertest.TempDir(t)
	c := &securedCluster{t: t, dir: filepath.Join(data, "certs"), tokens: map[string]string{"nobody": "guessed"}}
	c.Cluster = clustertest.Start(t, localcluster.Config{DataDir: data, Secure: true, RestartDelay: 200 * time.Millisecond})
	var err error
	c.trust, err = secure.Caller(secure.Files{Authority: c.Authority()})
	require.NoError(t, err)

	all := &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER}
	some := &kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Name: []byte("open/"), Beginning: true}
	changes := append(append(c.user("root", 0, all), c.user("retired", 1, all)...), c.user("reader", 0, some)...)
	c.root = open(t, c.Cluster, client.WithTLS(c.trust), client.WithToken(c.tokens["root"]))
	_, err = c.root.Put(within(t, clustertest.ReadyTimeout), "secret", []byte(secretValue))
	require.NoError(t, err)
	_, err = c.root.ChangeAccess(within(t, clustertest.ReadyTimeout), append(changes, &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})...)
	require.NoError(t, err)
	for _, n := range c.Nodes() {
		require.Eventually(t, func() bool { s, _ := n.Status(t.Context()); return s.GetRestricted() }, clustertest.ReadyTimeout, 10*time.Millisecond)
	}
	return c
}

// user returns the changes that create a user with the given grant and a token. The token expires
// after ttl milliseconds, or never if ttl is 0.
func (c *securedCluster) user(name string, ttl uint64, grant *kvoncev1.Grant) []*kvoncev1.AccessChange {
	token, hash := client.NewToken()
	c.tokens[name] = token
	return []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: []*kvoncev1.Grant{grant}}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: name, Hash: hash, TtlMs: ttl}}},
	}
}

// withClientCert returns a client config that presents the given certificate, even if the node does
// not list the certificate's CA as acceptable.
func (c *securedCluster) withClientCert(pair tls.Certificate) *tls.Config {
	config := c.trust.Clone()
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return config
}

// issueCert returns a new certificate signed by the CA in dir.
func (c *securedCluster) issueCert(dir, name string, kind certs.Kind) tls.Certificate {
	require.NoError(c.t, certs.Renew(dir, name, kind, []string{"127.0.0.1"}))
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"))
	require.NoError(c.t, err)
	return pair
}

// foreignCert returns a certificate signed by an unrelated CA.
func (c *securedCluster) foreignCert() tls.Certificate {
	dir := c.t.TempDir()
	require.NoError(c.t, certs.Init(dir, "another cluster"))
	return c.issueCert(dir, "root", certs.Node)
}

// expiredCert returns a certificate that is signed by the cluster's CA but expired an hour ago.
func (c *securedCluster) expiredCert() tls.Certificate {
	authority, err := tls.LoadX509KeyPair(filepath.Join(c.dir, certs.AuthorityCertificate), filepath.Join(c.dir, certs.AuthorityKey))
	require.NoError(c.t, err)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(c.t, err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root"},
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(-time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}}, authority.Leaf, &key.PublicKey, authority.PrivateKey)
	require.NoError(c.t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// node returns the next node in round-robin order.
func (c *securedCluster) node() *localcluster.Node {
	c.nextNode++
	return c.Nodes()[c.nextNode%len(c.Nodes())]
}

// roundTrip sends a request to a client port and returns the response. If config is nil, it uses
// plaintext.
func (c *securedCluster) roundTrip(config *tls.Config, user string, hello *kvoncev1.Hello, m *kvoncev1.Request) (*kvoncev1.CallResponse, error) {
	encryption := insecure.NewCredentials()
	if config != nil {
		encryption = credentials.NewTLS(config)
	}
	conn, err := grpc.NewClient("passthrough:///"+c.node().ClientAddress(), grpc.WithTransportCredentials(encryption))
	require.NoError(c.t, err)
	defer func() { require.NoError(c.t, conn.Close()) }()
	ctx, cancel := context.WithTimeout(c.t.Context(), clustertest.ReadyTimeout)
	defer cancel()
	if user != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.tokens[user])
	}
	return kvoncev1.NewKVClient(conn).Call(ctx, &kvoncev1.CallRequest{Hello: hello, Request: m})
}

// register retries a registration until it reaches the leader, and returns the client ID.
func (c *securedCluster) register(user string, m *kvoncev1.Request) (id uint64) {
	for end := time.Now().Add(clustertest.ReadyTimeout); id == 0; {
		out, err := c.roundTrip(c.trust, user, &kvoncev1.Hello{}, m)
		require.True(c.t, time.Now().Before(end), "%v %v", out, err)
		id = out.GetResponse().GetRegistered().GetClientId()
	}
	return id
}

func (c *securedCluster) call(config *tls.Config, user string, m *kvoncev1.Request) string {
	out, err := c.roundTrip(config, user, &kvoncev1.Hello{}, m)
	return fmt.Sprint(out, err)
}

// get sends a GET request to an HTTP port, without normalizing the path. It returns the status code
// and body.
func (c *securedCluster) get(user, path string) string {
	r, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, "https://"+c.node().HTTPAddress()+path, nil)
	require.NoError(c.t, err)
	r.Header.Set("Authorization", "Bearer "+c.tokens[user])
	web := &http.Transport{TLSClientConfig: c.trust, DisableKeepAlives: true}
	out, err := web.RoundTrip(r) // RoundTrip does not follow redirects
	require.NoError(c.t, err)
	defer func() { _ = out.Body.Close() }()
	body, err := io.ReadAll(out.Body)
	require.NoError(c.t, err)
	return fmt.Sprintf("%d %s", out.StatusCode, body)
}

// dial opens a connection with a deadline of one minute. If config is nil, it uses plaintext.
func (c *securedCluster) dial(config *tls.Config, address string, protocols ...string) net.Conn {
	dial := net.Dial
	if config != nil {
		config = config.Clone()
		config.NextProtos = protocols
		dial = (&tls.Dialer{Config: config}).Dial
	}
	conn, err := dial("tcp", address)
	// Dialing always succeeds, because the node verifies the client only after the client has
	// finished its handshake.
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(c.t, conn.SetDeadline(time.Now().Add(clustertest.ReadyTimeout)))
	return conn
}

// join sends a PeerHello to a Raft port and returns the reason why the node rejected it.
func (c *securedCluster) join(config *tls.Config, hello *kvoncev1.PeerHello) string {
	conn := c.dial(config, c.node().RaftAddress())
	body, err := proto.Marshal(hello)
	require.NoError(c.t, err)
	// A failed write shows up as an error in the read below.
	_, _ = conn.Write(append(binary.BigEndian.AppendUint32([]byte("KVR1"), uint32(len(body))), body...))
	header := make([]byte, 8)
	if _, err := io.ReadFull(conn, header); err != nil {
		return "no hello: " + err.Error()
	}
	body = make([]byte, binary.BigEndian.Uint32(header[4:]))
	_, err = io.ReadFull(conn, body)
	require.NoError(c.t, err)
	var reply kvoncev1.PeerHello
	require.NoError(c.t, proto.Unmarshal(body, &reply))
	return reply.GetRefusal()
}

// hello returns the PeerHello that a new node of the given cluster would send.
func hello(cluster string) *kvoncev1.PeerHello {
	return &kvoncev1.PeerHello{Protocol: transport.PeerProtocol, Purpose: kvoncev1.PeerHello_RAFT, ClusterName: cluster, NodeId: "n9", FeatureLevel: 99}
}

// flood writes the "begin" string once, and then writes the "more" string repeatedly until a write
// fails. It returns "cut off" unless the failure was a timeout.
func flood(conn io.Writer, begin, more string) string {
	_, err := io.WriteString(conn, begin)
	for err == nil {
		_, err = io.WriteString(conn, more)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return err.Error()
	}
	return "cut off"
}
