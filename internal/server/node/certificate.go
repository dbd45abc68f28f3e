package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// watchCertificate checks the TLS files until ctx is cancelled.
func (n *Node) watchCertificate(ctx context.Context) {
	for tick := time.Tick(securityCheckInterval); nextTick(ctx, tick); {
		n.certificateWarnings.Store(new(n.CertificateWarnings()))
	}
}

// CertificateWarnings reports an approaching expiry, and TLS files that the node could not use after
// a restart. An expiry does not make the node unready: the certificates of a cluster tend to expire
// together, and open connections keep working.
func (n *Node) CertificateWarnings() (list []health.Warning) {
	now := time.Now()
	h := n.keys.Health(now)
	if h.Due {
		w := health.Warning{Name: "certificate", Exhausted: now.After(h.Expires)}
		if h.Urgent {
			w.Name = "certificate_urgent"
		}
		event := "expires in " + typed.Roughly(h.Expires.Sub(now))
		if w.Exhausted {
			event = "has expired, so new TLS connections fail"
		}
		w.Message = fmt.Sprintf("the certificate %s (its chain is valid until %s); renew it, or its CA if that ends first",
			event, h.Expires.UTC().Format("2006-01-02 15:04 UTC"))
		list = append(list, w)
	}
	if h.ReloadError != nil {
		list = append(list, health.Warning{Name: "certificate_files", Message: fmt.Sprintf(
			"the TLS files are unusable (%s), so the node keeps its previous certificate; repair them before a restart",
			strings.ToValidUTF8(h.ReloadError.Error(), "?"))})
	}
	return list
}
