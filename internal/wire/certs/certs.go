// Package certs creates a cluster's CA and issues node and client certificates.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

const authorityName = "ca"

// File names of the CA's certificate and private key within the CA directory.
const (
	AuthorityCertificate = authorityName + ".crt"
	AuthorityKey         = authorityName + ".key"
)

const (
	authorityYears   = 20
	certificateYears = 2
	// backdate is how far in the past a certificate's validity starts, to allow for machines whose
	// clocks are behind.
	backdate = time.Hour
)

// Kind is the purpose of a certificate.
type Kind int

// Certificate kinds. Nodes accept a peer only if it presents a Node certificate.
const (
	Node Kind = iota
	Client
)

// ErrExists reports that a certificate or key file would be overwritten. Replacing the CA would
// lock out every holder of a certificate that it issued.
var ErrExists = errors.New("already exists")

// Init creates a CA in dir. It creates the directory if necessary.
func Init(dir, cluster string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := checkAbsent(dir, authorityName); err != nil {
		return err
	}
	template := template(fmt.Sprintf("kvonce authority of %s", cluster), authorityYears)
	template.IsCA, template.BasicConstraintsValid = true, true
	template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	return issue(dir, authorityName, template, nil, nil)
}

// Issue creates a certificate signed by the CA in dir, and writes the certificate and its key to
// dir as NAME.crt and NAME.key. The hosts argument lists the DNS names and IP addresses at which a
// node is reached.
func Issue(dir, name string, kind Kind, hosts []string) error {
	if err := checkAbsent(dir, name); err != nil {
		return err
	}
	return Renew(dir, name, kind, hosts)
}

// checkAbsent returns an error that wraps ErrExists if the certificate or key file already exists.
func checkAbsent(dir, name string) error {
	for _, ext := range []string{".crt", ".key"} {
		file := filepath.Join(dir, name+ext)
		if _, err := os.Lstat(file); err == nil {
			return fmt.Errorf("%s %w", file, ErrExists)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Renew is like Issue, but replaces an existing certificate. It never replaces the CA's files,
// because no certificate could be signed without the CA key.
func Renew(dir, name string, kind Kind, hosts []string) error {
	switch {
	case strings.Trim(name, ".") == "" || filepath.Base(name) != name:
		return fmt.Errorf("certificate name %q is not a valid file name", name)
	case strings.EqualFold(name, authorityName): // file names may be case-insensitive
		return fmt.Errorf("the name %s is reserved for the CA; choose another name", name)
	}
	authority, key, err := load(dir)
	if err != nil {
		return err
	}
	template := template(name, certificateYears)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if kind == Node {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	return issue(dir, name, template, authority, key)
}

func template(name string, years int) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-backdate), NotAfter: now.AddDate(years, 0, 0)}
}

// issue generates a key, signs a certificate for it and writes both to files. The certificate is
// self-signed if the authority argument is nil.
func issue(dir, name string, template, authority *x509.Certificate, signer *ecdsa.PrivateKey) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	if authority == nil {
		authority, signer = template, key
	}
	if template.SerialNumber, err = rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 128)); err != nil {
		return err
	}
	der, err := x509.CreateCertificate(rand.Reader, template, authority, &key.PublicKey, signer)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, name)
	if err := write(path+".key", "PRIVATE KEY", keyDER); err != nil {
		return err
	}
	return write(path+".crt", "CERTIFICATE", der)
}

func write(path, kind string, der []byte) error {
	return durable.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// load reads the CA certificate and key from dir.
func load(dir string) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	certificate, err := read(filepath.Join(dir, AuthorityCertificate))
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := read(filepath.Join(dir, AuthorityKey))
	if err != nil {
		return nil, nil, err
	}
	authority, err := x509.ParseCertificate(certificate)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", filepath.Join(dir, AuthorityCertificate), err)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	key, ok := parsed.(*ecdsa.PrivateKey)
	if err != nil || !ok {
		return nil, nil, fmt.Errorf("%s is not a CA key created by 'kvnode certs init'", filepath.Join(dir, AuthorityKey))
	}
	return authority, key, nil
}

func read(path string) ([]byte, error) {
	b, err := typed.ReadTextFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is missing; create a CA with 'kvnode certs init'", path)
	} else if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fmt.Errorf("%s contains no PEM block", path)
	}
	return block.Bytes, nil
}
