package secure

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"
)

// verify returns the certification paths from chain[0] to a root CA that are valid for the given
// key usage at the given time.
func verify(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage, at time.Time) ([][]*x509.Certificate, error) {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	return chain[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: at,
	})
}

// verifyNode checks that a certificate chain identifies a node. Client certificates issued by
// "kvnode certs" fail this check because they lack the serverAuth key usage. Client certificates
// from other CAs may have serverAuth, so the peer CA and peer names settings exist to exclude them.
func (l *keyMaterial) verifyNode(chain []*x509.Certificate) error {
	if _, err := verify(chain, l.authority, x509.ExtKeyUsageServerAuth, time.Now()); err != nil {
		return err
	}
	if l.peerAuthority != nil {
		if _, err := verify(chain, l.peerAuthority, x509.ExtKeyUsageServerAuth, time.Now()); err != nil {
			return fmt.Errorf("it does not chain to a CA in --tls-peer-ca: %w", err)
		}
	}
	if l.peerNames == "" {
		return nil
	}
	// Names are compared literally, so that a company's wildcard certificate does not match a node.
	names := namesOf(chain[0])
	for allowed := range strings.SplitSeq(l.peerNames, ",") {
		if slices.ContainsFunc(names, func(name string) bool { return name != "" && strings.EqualFold(name, allowed) }) {
			return nil
		}
	}
	return fmt.Errorf("none of its names %q is listed in --tls-peer-names", names)
}

// namesOf returns the common name and the subject alternative names that can identify a node.
func namesOf(c *x509.Certificate) []string {
	names := append([]string{c.Subject.CommonName}, c.DNSNames...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	for _, uri := range c.URIs {
		names = append(names, uri.String())
	}
	return names
}

// defects returns the reason why this node's certificate would currently be rejected in each of
// three roles: serving clients, accepting peers and dialling peers. An element is nil if the
// certificate works in that role.
func (l *keyMaterial) defects() [3]error {
	_, serving := verify(l.chain, l.authority, x509.ExtKeyUsageServerAuth, time.Now())
	_, dialling := verify(l.chain, l.authority, x509.ExtKeyUsageClientAuth, time.Now())
	if dialling != nil {
		dialling = fmt.Errorf("a node needs both the serverAuth and clientAuth key usages: %w", dialling)
	}
	return [3]error{serving, l.verifyNode(l.chain), dialling}
}

// canReplace returns an error if the new certificate fails in a role in which the old certificate
// works. Other defects are tolerated, so that a single-node cluster with a serverAuth-only
// certificate can still renew it.
func (l *keyMaterial) canReplace(old *keyMaterial) error {
	before := old.defects()
	for role, err := range l.defects() {
		if err != nil && before[role] == nil {
			return err
		}
	}
	return nil
}

// Check returns an error if clients or other nodes would reject the current certificate.
func (k *Keys) Check() error {
	if k.noCertificate() {
		return nil
	}
	defects := k.current().defects()
	if err := cmp.Or(defects[0], defects[2]); err != nil {
		return fmt.Errorf("certificate %s is unusable and must be replaced: %w", k.files.Certificate, err)
	} else if err := defects[1]; err != nil {
		return fmt.Errorf("peers would reject certificate %s: %w; correct that flag on every node", k.files.Certificate, err)
	}
	return nil
}

// expiry returns the time at which the chain can no longer be verified against the given root CAs.
// A certification path is valid until any of its certificates expires. Cross-signed or renewed CAs
// produce several paths, and the path that stays valid longest determines the result.
func expiry(chain []*x509.Certificate, roots *x509.CertPool) time.Time {
	paths, err := verify(chain, roots, x509.ExtKeyUsageAny, time.Now())
	// The certificate may have expired already, so look for the path that was valid when the
	// certificate was issued.
	if err != nil {
		paths, err = verify(chain, roots, x509.ExtKeyUsageAny, chain[0].NotBefore)
	}
	if err != nil {
		return slices.MinFunc([]time.Time{earliestExpiry(chain), time.Now()}, time.Time.Compare)
	}
	var ends []time.Time
	for _, path := range paths {
		ends = append(ends, earliestExpiry(path))
	}
	return slices.MaxFunc(ends, time.Time.Compare)
}

func earliestExpiry(path []*x509.Certificate) time.Time {
	return slices.MinFunc(path, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}
