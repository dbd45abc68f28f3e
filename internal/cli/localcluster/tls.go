package localcluster

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// DefaultDataDir is the default data directory of a local cluster.
const DefaultDataDir = "kvonce-data"

// certsDir is the subdirectory of the data directory that holds the CA and the certificates that
// the CA has signed. If this subdirectory contains a CA, the cluster uses TLS.
const certsDir = "certs"

// caPath returns the path of the cluster's CA certificate in dataDir.
func caPath(dataDir string) string {
	return filepath.Join(dataDir, certsDir, certs.AuthorityCertificate)
}

// encryption holds the TLS settings for starting and calling the nodes. A nil value means
// plaintext.
type encryption struct {
	// caFile is the path of the CA certificate that signed the nodes' certificates.
	caFile string
	// generated is true if this package generated the nodes' certificates, which are then stored
	// next to caFile.
	generated    bool
	clientConfig *tls.Config
}

// setUpTLS prepares the certificates if the cluster uses TLS. Node certificates are reissued at
// every start, so they are valid even if the data directory has been unused for a long time.
func (c *Cluster) setUpTLS() error {
	e := &encryption{caFile: c.config.Authority}
	if e.caFile == "" {
		e.caFile, e.generated = caPath(c.config.DataDir), true
		_, err := os.Stat(e.caFile)
		missing := errors.Is(err, fs.ErrNotExist)
		if missing && !c.config.Secure {
			return nil
		}
		if err := c.issueCerts(filepath.Dir(e.caFile), missing); err != nil {
			return err
		}
	}
	var err error
	if e.clientConfig, err = secure.Caller(secure.Files{Authority: e.caFile}); err != nil {
		return err
	}
	c.encryption.Store(e)
	return nil
}

func (c *Cluster) issueCerts(dir string, createCA bool) error {
	if createCA {
		// The CA key is written before the CA certificate, so a leftover key without a certificate
		// has signed nothing and can be removed.
		if err := os.Remove(filepath.Join(dir, certs.AuthorityKey)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := certs.Init(dir, "a local cluster"); err != nil {
			return err
		}
	}
	for _, n := range c.nodes {
		if err := certs.Renew(dir, n.id, certs.Node, []string{loopback, "localhost"}); err != nil {
			return err
		}
	}
	return nil
}

// flags returns the TLS flags for the given node.
func (e *encryption) flags(id string) []string {
	if e == nil || !e.generated {
		return nil
	}
	file := filepath.Join(filepath.Dir(e.caFile), id)
	return []string{"--tls-cert=" + file + ".crt", "--tls-key=" + file + ".key", "--tls-ca=" + e.caFile, "--require-tls"}
}

func (e *encryption) credentials() credentials.TransportCredentials {
	if e == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(e.clientConfig)
}

// Authority returns the path of the CA certificate that signed the nodes' certificates. It returns
// "" for a plaintext cluster, and before Run is called.
func (c *Cluster) Authority() string {
	if e := c.encryption.Load(); e != nil {
		return e.caFile
	}
	return ""
}

// AuthorityFor returns the path of the CA certificate of the TLS cluster in dataDir, provided that
// all endpoints are nodes of that cluster. Otherwise it returns "", because a local CA must not be
// trusted for other servers.
func AuthorityFor(dataDir string, endpoints []string) string {
	var s state
	b, err := os.ReadFile(filepath.Join(dataDir, stateFile))
	if err != nil || json.Unmarshal(b, &s) != nil || len(endpoints) == 0 {
		return ""
	}
	for _, e := range endpoints {
		host, text, err := net.SplitHostPort(e)
		port, _ := strconv.Atoi(text) // the port is 0 on error, so it fails the range check
		if err != nil || (host != loopback && host != "localhost") || port <= s.BasePort || port > s.BasePort+s.Nodes {
			return ""
		}
	}
	if _, err := os.Stat(caPath(dataDir)); err != nil {
		return ""
	}
	return caPath(dataDir)
}
