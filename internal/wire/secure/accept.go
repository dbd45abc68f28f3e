package secure

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
)

// noCertificateHint is appended to a TLS-required error if the node has no certificate, in which
// case no client can connect.
const noCertificateHint = ", but the node has no certificate: start it with --tls-cert, --tls-key and --tls-ca"

// ErrPlain is the error for a rejected plaintext connection. Clients match on its text, so the
// text must not change.
var ErrPlain = errors.New("this port takes TLS alone")

// ErrNoKeys reports that the remote side started a TLS handshake, but this node has no certificate.
var ErrNoKeys = errors.New("this node has no TLS certificate and accepts only plaintext")

// ErrShut reports that TLS is required but this node has no certificate, so it accepts no
// connections.
var ErrShut = fmt.Errorf("%w"+noCertificateHint, ErrPlain)

// tlsRecord is the first byte of a TLS connection (RFC 8446, section 5.1). Neither HTTP nor the
// Raft port's protocol starts with this byte.
const tlsRecord = 22

// peekedConn is a connection that replays the bytes that were already read from it.
type peekedConn struct {
	net.Conn
	first []byte
	// turnIn is set while the connection's handshake holds a turn in that queue.
	turnIn *handshakeQueue
}

// NetConn returns the underlying connection, like tls.Conn.NetConn.
func (p *peekedConn) NetConn() net.Conn { return p.Conn }

func (p *peekedConn) Read(b []byte) (int, error) {
	if len(p.first) > 0 {
		n := copy(b, p.first)
		p.first = p.first[n:]
		return n, nil
	}
	return p.Conn.Read(b)
}

// Write ends the handshake's turn first, because a write can block on the client.
func (p *peekedConn) Write(b []byte) (int, error) {
	p.endTurn()
	return p.Conn.Write(b)
}

func (p *peekedConn) endTurn() {
	if p.turnIn != nil {
		p.turnIn.release()
		p.turnIn = nil
	}
}

// detectTLS reads the first byte and reports whether it starts a TLS handshake. The returned
// connection replays that byte.
func detectTLS(c net.Conn) (isTLS bool, rest *peekedConn, err error) {
	first := make([]byte, 1)
	if _, err := c.Read(first); err != nil {
		return false, nil, err
	}
	return first[0] == tlsRecord, &peekedConn{Conn: c, first: first}, nil
}

// AcceptNode accepts a connection from another node. If the peer uses TLS, AcceptNode completes the
// handshake and requires a node certificate. The caller must set a deadline, and must close the
// connection after an error.
func (k *Keys) AcceptNode(c net.Conn) (net.Conn, error) {
	c, err := k.accept(c, k.peerConfig)
	if err == nil && !k.Allows(c) {
		err = k.mismatchError()
	}
	return c, err
}

// accept completes the handshake if the connection uses TLS. It returns a connection even after an
// error, and the caller must close it.
func (k *Keys) accept(c net.Conn, config func() *tls.Config) (net.Conn, error) {
	isTLS, rest, err := detectTLS(c)
	switch {
	case err != nil:
		return c, err
	case isTLS && k.noCertificate():
		return c, k.mismatchError()
	case isTLS:
		defer rest.endTurn()
		encrypted := tls.Server(rest, config())
		return encrypted, encrypted.Handshake()
	}
	return rest, nil
}

// Allows reports whether a connection is allowed. A connection is allowed if it uses TLS or if TLS
// is not required.
func (k *Keys) Allows(c net.Conn) bool {
	_, encrypted := c.(*tls.Conn)
	return encrypted || !k.RefusesPlain()
}

// RefusesPlain reports whether plaintext connections are currently rejected. If so, a node without
// a certificate accepts no connections at all.
func (k *Keys) RefusesPlain() bool { return k.required() }

// mismatchError returns the error for a connection that uses a protocol (TLS or plaintext) that
// this node does not accept.
func (k *Keys) mismatchError() error {
	switch {
	case !k.noCertificate():
		return ErrPlain
	case k.RefusesPlain():
		return ErrShut
	}
	return ErrNoKeys
}

// peerConfig returns the TLS configuration for connections from other nodes.
func (k *Keys) peerConfig() *tls.Config {
	config := k.current().config()
	config.ClientAuth, config.VerifyConnection = tls.RequireAndVerifyClientCert, k.isNode
	return config
}

// isNode returns an error unless the remote side presented a node certificate.
func (k *Keys) isNode(s tls.ConnectionState) error {
	if err := k.current().verifyNode(s.PeerCertificates); err != nil {
		return fmt.Errorf("certificate %q is not accepted as a node certificate: %w", s.PeerCertificates[0].Subject.CommonName, err)
	}
	return nil
}
