package secure

import (
	"crypto/tls"
	"fmt"
)

// Caller returns the TLS configuration for a client of the cluster. The CA is required; the
// certificate and key are optional.
func Caller(f Files) (*tls.Config, error) {
	authority, err := Authority(f.Authority)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: authority}
	if f.Certificate == "" && f.Key == "" {
		return config, nil
	}
	pair, err := f.KeyPair()
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", f.Certificate, f.Key, err)
	}
	config.Certificates = []tls.Certificate{pair}
	return config, nil
}
