package service

import (
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/protection"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Identity describes a node and its configuration.
type Identity struct {
	ID, ClusterName, Version string
	// Networked reports that the node listens on an address that other machines can reach.
	Networked bool
	// Protection holds the persisted access policy, which applies while the state is still catching
	// up. If it is nil, only the state's policy is used.
	Protection *protection.Keeper
	// KeepsTLS reports that the node keeps the require_tls setting at 1 (--require-tls).
	KeepsTLS bool
	// Exposed reports whether other machines can currently reach the node without TLS. If Exposed
	// is nil, the node is never reachable without TLS.
	Exposed func() bool
	// CertificateExpiry returns the expiry time of the node's certificate. If it is nil or returns
	// the zero time, the node has no certificate.
	CertificateExpiry func() time.Time
	// Handshakes counts the clients' queued and dropped TLS handshakes. It may be nil.
	Handshakes func() (waiting int, dropped uint64)
	// ConflictingCluster describes another live cluster that competes with this node's cluster. No
	// alarm is raised if the function is nil or returns an empty string.
	ConflictingCluster func() string
	// Memory returns the live heap size and the memory limit of the process, in bytes. The function
	// is nil if these values are unknown.
	Memory func() health.Usage
	// Disk returns the free and total bytes of the data directory's file system. The function is
	// nil if these values are unknown.
	Disk func() (free, total uint64)
	// Inodes is like Disk, for the number of files.
	Inodes func() (free, total uint64)
	// Placement returns a new Sizing that describes the node's machine and its local backups. The
	// node reports no size if the function is nil or returns nil.
	Placement func() *kvoncev1.Sizing
	// OutputWarnings reports failures of the log and the backups. DroppedLogLines counts
	// the log lines lost since startup. Both functions may be nil.
	OutputWarnings  func() []health.Warning
	DroppedLogLines func() uint64
	// BackupEvery is the interval between scheduled backups, or 0 if they are disabled.
	BackupEvery time.Duration
	// ContinuousBackup returns the status of the continuous backup. The node has none if the
	// function is nil or returns nil.
	ContinuousBackup func() *kvoncev1.ContinuousBackup
	// BackupAgreement returns the last comparison of the members' backup settings. It may be nil.
	BackupAgreement func() *kvoncev1.BackupAgreement
	// Tracer creates spans for requests that carry a trace context. Nil disables tracing.
	Tracer trace.Tracer
}

func (i *Identity) plaintextExposed() bool { return i.Exposed != nil && i.Exposed() }

func (i *Identity) certificateExpiry() time.Time {
	if i.CertificateExpiry == nil {
		return time.Time{}
	}
	return i.CertificateExpiry()
}

func (i *Identity) conflictingCluster() string {
	if i.ConflictingCluster == nil {
		return ""
	}
	return i.ConflictingCluster()
}

func (i *Identity) memory() health.Usage {
	if i.Memory == nil {
		return health.Usage{}
	}
	return i.Memory()
}

func (i *Identity) continuousBackup() *kvoncev1.ContinuousBackup {
	if i.ContinuousBackup == nil {
		return nil
	}
	return i.ContinuousBackup()
}

func (i *Identity) backupAgreement() *kvoncev1.BackupAgreement {
	if i.BackupAgreement == nil {
		return nil
	}
	return i.BackupAgreement()
}
