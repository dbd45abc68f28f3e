package engine

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/wire/secure"
)

func (d *Driver) encryption() credentials.TransportCredentials {
	if d.config.TLS == nil {
		return insecure.NewCredentials()
	}
	config := d.config.TLS.Clone()
	creds := &tlsCredentials{driver: d}
	if get := config.GetClientCertificate; get != nil {
		config.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			certificate, err := get(r)
			creds.presented.Store(certificate)
			return certificate, err
		}
	} else if len(config.Certificates) == 1 {
		creds.presented.Store(&config.Certificates[0])
	}
	creds.TransportCredentials = credentials.NewTLS(config)
	return creds
}

// tlsCredentials reports that a node has rejected the client's certificate. The error is not
// permanent, because the certificate may be renewed.
type tlsCredentials struct {
	credentials.TransportCredentials
	driver *Driver
	// presented is the client certificate that was last selected, or nil if that is unknown.
	presented atomic.Pointer[tls.Certificate]
}

// ClientHandshake implements credentials.TransportCredentials.
func (t *tlsCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := t.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	return &tlsConn{Conn: conn, creds: t, addr: authority}, info, nil
}

// Clone implements credentials.TransportCredentials.
func (t *tlsCredentials) Clone() credentials.TransportCredentials { return t.driver.encryption() }

func (t *tlsCredentials) describeCertificate() string {
	if pair := t.presented.Load(); pair != nil && len(pair.Certificate) > 0 {
		if leaf, err := x509.ParseCertificate(pair.Certificate[0]); err == nil {
			return secure.Describe(leaf)
		}
	}
	return "in the TLS configuration"
}

// tooManyPings is the error code and the data that end the GOAWAY frame of gRFC A8. gRPC responds
// by pinging less often, but only on a ClientConn that reconnects, whereas the pool replaces it.
var tooManyPings = []byte("\x00\x00\x00\x0btoo_many_pings")

// tlsConn sees why the other side closes a connection. In TLS 1.3, its verdict on the certificate
// follows the client's handshake.
type tlsConn struct {
	net.Conn
	creds *tlsCredentials
	addr  string
	// established reports that a read has succeeded, so the node has accepted the certificate.
	established atomic.Bool
}

// Read implements net.Conn. It matches the error's text, because crypto/tls does not export its
// type.
func (c *tlsConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if bytes.HasSuffix(b[:n], tooManyPings) {
		c.creds.driver.pingsForbidden.Store(true)
	}
	if err == nil {
		c.established.Store(true)
		return n, nil
	}
	_, alert, _ := strings.Cut(err.Error(), "remote error: tls:")
	if strings.Contains(alert, "certificate") {
		err = fmt.Errorf("the node rejected the client certificate %s: %w", c.creds.describeCertificate(), err)
		c.creds.driver.warnOfRejectedCertificate(c.addr, err)
	}
	return n, err
}

// Write implements net.Conn. Until the node has sent data, it leaves errors to Read, because gRPC
// would report a broken pipe instead of the alert that explains it.
func (c *tlsConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil && !c.established.Load() {
		return len(b), nil
	}
	return n, err
}

func (d *Driver) warnOfRejectedCertificate(addr string, err error) {
	d.engine.log.Warn(secure.CertificateWarning, "endpoint", addr, "err", err)
}
