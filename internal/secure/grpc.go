package secure

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// Credentials are those of a gRPC server that takes TLS, and plain text unless that is refused.
func (k *Keys) Credentials() credentials.TransportCredentials {
	return either{insecure.NewCredentials(), k}
}

type either struct {
	credentials.TransportCredentials // for plain text
	keys                             *Keys
}

// ServerHandshake implements credentials.TransportCredentials. gRPC bounds its time.
func (e either) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	inTLS, rest, err := begins(c)
	switch {
	case err != nil:
		return nil, nil, err
	case inTLS && e.keys.none():
		return nil, nil, refuse(c, e.keys.refusal())
	case inTLS:
		return credentials.NewTLS(e.keys.callers()).ServerHandshake(rest)
	}
	c, info, err := e.TransportCredentials.ServerHandshake(rest)
	return c, plain{info, e.keys}, err
}

// plain is what is known of a caller who doesn't encrypt.
type plain struct {
	credentials.AuthInfo
	keys *Keys
}

// Refusal returns why, while plain text is refused. It is asked at each call: a connection may be older than that.
func (p plain) Refusal() error {
	if p.keys.RefusesPlain() {
		return p.keys.refusal()
	}
	return nil
}

// Clone implements credentials.TransportCredentials.
func (e either) Clone() credentials.TransportCredentials { return e }

// callers is the configuration for whoever calls: a certificate is welcome, and must be right if there is one.
func (k *Keys) callers() *tls.Config {
	config := k.current().config()
	config.ClientAuth = tls.VerifyClientCertIfGiven
	return config
}

// refusal is how long a caller that is refused has to read why, and maxUnread how much it may have sent.
const (
	refusal   = time.Second
	maxUnread = 64 << 10
)

// refuse tells a caller why, in the plain text of HTTP/2: gRPC shows it in its error. What the caller has sent is read, or the kernel would throw
// away the answer with it.
func refuse(c net.Conn, reason error) error {
	f := http2.NewFramer(c, nil)
	err := errors.Join(c.SetDeadline(time.Now().Add(refusal)), f.WriteSettings(), f.WriteGoAway(0, http2.ErrCodeInadequateSecurity, []byte(reason.Error())))
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(c, maxUnread))
	}
	return errors.Join(reason, err, c.Close())
}
