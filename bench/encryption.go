package main

import (
	"crypto/tls"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// encryption holds the TLS configuration for both systems: TLS for clients, and mutual TLS between
// nodes. A nil *encryption means plaintext.
type encryption struct {
	certificate, key, ca string
	client               *tls.Config
	token                string // set if authentication is enabled
}

func newEncryption(dir string) (*encryption, error) {
	if err := certs.Init(dir, "bench"); err != nil {
		return nil, err
	}
	if err := certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}); err != nil {
		return nil, err
	}
	ca := filepath.Join(dir, certs.AuthorityCertificate)
	client, err := secure.Caller(secure.Files{Authority: ca})
	return &encryption{certificate: filepath.Join(dir, "node.crt"), key: filepath.Join(dir, "node.key"),
		ca: ca, client: client}, err
}
