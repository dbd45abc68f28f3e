package main

import (
	"crypto/tls"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/certs"
	"github.com/kvonce/kvonce/internal/secure"
)

// encryption is what both systems encrypt with: TLS for clients, and TLS with certificates on both sides between nodes. Nil is plain text.
type encryption struct {
	certificate, key, authority string
	client                      *tls.Config
}

func newEncryption(dir string) (*encryption, error) {
	if err := certs.Init(dir, "bench"); err != nil {
		return nil, err
	}
	if err := certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}); err != nil {
		return nil, err
	}
	authority := filepath.Join(dir, certs.AuthorityCertificate)
	client, err := secure.Caller(secure.Files{Authority: authority})
	return &encryption{filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key"), authority, client}, err
}
