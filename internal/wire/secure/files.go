// Package secure implements TLS for a node: protocol detection, peer verification and certificate
// reloading.
package secure

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// reloadInterval is the minimum time between checks for changed files.
const reloadInterval = time.Second

// Files holds the paths of a node's certificate, its private key and its trusted CAs, all in PEM
// format.
type Files struct {
	Certificate, Key, Authority string
	// PeerAuthority is the optional path of a second CA file. If it is set, a node's certificate
	// must also chain to a CA in that file.
	PeerAuthority string
	// PeerNames is an optional comma-separated list of names. If it is set, a node's certificate
	// must contain one of these names.
	PeerNames string
}

// keyMaterial is the parsed content of Files.
type keyMaterial struct {
	certificate   tls.Certificate
	authority     *x509.CertPool
	peerAuthority *x509.CertPool // nil if not configured
	peerNames     string
	chain         []*x509.Certificate
	expires       time.Time
	modTimes      [4]time.Time
}

// Keys holds a node's certificates and reloads them when their files change. A reload does not
// affect existing connections.
type Keys struct {
	files    Files
	required func() bool
	log      *slog.Logger

	handshakes handshakeQueue
	rejections logthrottle.Logger

	mu        sync.Mutex
	active    *keyMaterial
	lastCheck time.Time
	host      string        // host that the certificate must match, if set
	rejected  *[4]time.Time // modification times of the files at the last logged rejection
	// reloadError is why the latest check rejected the files.
	reloadError error
}

// Load reads the files named in f. If f is empty, the node has no certificate. The required
// function reports whether plaintext connections must currently be rejected. It may be called at
// any time.
func Load(f Files, required func() bool, log *slog.Logger) (*Keys, error) {
	if f == (Files{}) {
		return &Keys{required: required}, nil
	}
	active, err := f.load()
	if err != nil {
		return nil, err
	}
	k := &Keys{files: f, required: required, log: log, active: active, lastCheck: time.Now()}
	k.rejections.Unthrottled = log
	// The node starts even if the certificate is unusable, and loads a replacement as soon as the
	// files change.
	if err := k.Check(); err != nil {
		log.Error("TLS connections will fail", "error", err)
	}
	return k, nil
}

// noCertificate reports whether the node has no certificate.
func (k *Keys) noCertificate() bool { return k.files == Files{} }

func (f Files) load() (*keyMaterial, error) {
	l := keyMaterial{peerNames: f.PeerNames}
	var err error
	if l.modTimes, err = f.modTimes(); err != nil {
		return nil, err
	}
	if l.certificate, err = f.KeyPair(); err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", f.Certificate, f.Key, err)
	}
	if l.authority, err = Authority(f.Authority); err != nil {
		return nil, err
	}
	l.chain, err = x509.ParseCertificates(bytes.Join(l.certificate.Certificate, nil))
	if err == nil {
		_, err = verify(l.chain, l.authority, x509.ExtKeyUsageServerAuth, time.Now())
	}
	if expired := new(x509.CertificateInvalidError); errors.As(err, expired) && expired.Reason == x509.Expired {
		err = nil // An expired certificate is not fatal at startup. Check and canReplace report the expiry.
	}
	if err != nil {
		return nil, fmt.Errorf("certificate %s is not a node certificate issued by the CA in %s: %w", f.Certificate, f.Authority, err)
	}
	l.expires = expiry(l.chain, l.authority)
	if f.PeerAuthority != "" {
		if l.peerAuthority, err = Authority(f.PeerAuthority); err != nil {
			return nil, err
		}
		if end := expiry(l.chain, l.peerAuthority); end.Before(l.expires) {
			l.expires = end
		}
	}
	return &l, nil
}

// KeyPair reads the certificate and its private key.
func (f Files) KeyPair() (tls.Certificate, error) {
	certificate, certificateErr := typed.ReadTextFile(f.Certificate)
	key, keyErr := typed.ReadTextFile(f.Key)
	if err := cmp.Or(certificateErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(certificate, key)
}

// Authority reads CA certificates from a PEM file.
func Authority(path string) (*x509.CertPool, error) {
	b, err := typed.ReadTextFile(path)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("%s contains no PEM certificate", path)
	}
	return pool, nil
}

func (f Files) modTimes() (times [4]time.Time, err error) {
	for i, path := range [...]string{f.Certificate, f.Key, f.Authority, f.PeerAuthority} {
		if path == "" {
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			return times, err
		}
		times[i] = info.ModTime()
	}
	return times, nil
}

// current returns the certificates, reloading them if the files have changed. If a reload fails, it
// returns the previous certificates.
func (k *Keys) current() *keyMaterial {
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.lastCheck) < reloadInterval {
		return k.active
	}
	k.lastCheck, k.reloadError = time.Now(), nil
	times, err := k.files.modTimes()
	if err == nil && times == k.active.modTimes {
		return k.active
	}
	next, err := k.files.load()
	if err == nil {
		err = cmp.Or(k.verifyHost(next), next.canReplace(k.active))
	}
	if err != nil {
		k.reloadError = err
		if k.rejected == nil || *k.rejected != times {
			k.rejected = &times
			k.log.Error("certificate reload failed; keeping the previous certificate", "error", err)
		}
		return k.active
	}
	k.rejected = nil
	k.log.Info("certificate reloaded", "file", k.files.Certificate, "until", next.expires)
	k.active = next
	return k.active
}

// At sets the address at which peers reach this node. It returns an error if the certificate is not
// valid for the host in that address, because peers would reject the certificate. Later reloads
// reject such certificates too.
func (k *Keys) At(address string) error {
	host, _, err := net.SplitHostPort(address)
	if err != nil || k.noCertificate() {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.host = host
	return k.verifyHost(k.active)
}

// verifyHost returns an error if a certificate is not valid for the host that was passed to the At
// method.
func (k *Keys) verifyHost(l *keyMaterial) error {
	if k.host == "" {
		return nil
	}
	if err := l.certificate.Leaf.VerifyHostname(k.host); err != nil {
		return fmt.Errorf("certificate %s: %w", k.files.Certificate, err)
	}
	return nil
}

// End returns the earliest expiry time in the current certificate chain, including the CA. It
// returns the zero time if the node has no certificate.
func (k *Keys) End() time.Time {
	if k.noCertificate() {
		return time.Time{}
	}
	return k.current().expires
}

// config returns the TLS settings that are common to dialing and accepting.
func (l *keyMaterial) config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{l.certificate}, RootCAs: l.authority, ClientCAs: l.authority,
		SessionTicketsDisabled: true}
}
