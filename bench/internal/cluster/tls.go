package cluster

import (
	"crypto/tls"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// TLS configures either system with TLS for clients, and mutual TLS between nodes.
type TLS struct {
	Certificate, Key, CA string // paths
	Client               *tls.Config
}

// NewTLS creates a certificate authority and the nodes' certificate in dir.
func NewTLS(dir string) (*TLS, error) {
	if err := certs.Init(dir, "bench"); err != nil {
		return nil, err
	}
	if err := certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}); err != nil {
		return nil, err
	}
	ca := filepath.Join(dir, certs.AuthorityCertificate)
	client, err := secure.Caller(secure.Files{Authority: ca})
	if err != nil {
		return nil, err
	}
	certificate, key := filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")
	return &TLS{Certificate: certificate, Key: key, CA: ca, Client: client}, nil
}
