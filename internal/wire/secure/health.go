package secure

import "time"

// An expiry is reported this long in advance.
const (
	renewalDue    = 28 * 24 * time.Hour
	renewalUrgent = 3 * 24 * time.Hour
)

// Health describes the certificate that is in use. It is the zero value if the node has none.
type Health struct {
	Expires time.Time
	// Due reports that the certificate should be renewed, and Urgent that this cannot wait.
	Due, Urgent bool
	// ReloadError is why the files on disk are not the ones in use.
	ReloadError error
}

// Health checks the files for changes, and describes the certificate at the given time.
func (k *Keys) Health(now time.Time) Health {
	if k.noCertificate() {
		return Health{}
	}
	active := k.current()
	due, urgent := renewalDue, renewalUrgent
	// Automatic issuers usually renew a short-lived certificate when a third of its lifetime is left.
	if leaf := active.chain[0]; leaf.NotAfter.Equal(active.expires) {
		lifetime := leaf.NotAfter.Sub(leaf.NotBefore)
		due, urgent = min(due, lifetime/4), min(urgent, lifetime/10)
	}
	remaining := active.expires.Sub(now)
	k.mu.Lock()
	defer k.mu.Unlock()
	return Health{Expires: active.expires, Due: remaining < due, Urgent: remaining < urgent, ReloadError: k.reloadError}
}
