// Package faultpoint lets tests inject faults into a node: crash and pause points, clock changes,
// low disk space and redirected peer addresses. It does nothing unless built with the tag "faults".
package faultpoint

import "github.com/hashicorp/raft"

// Point names a place in the code where a fault can be injected; see Hit.
type Point string

// These are the fault points, in the order in which a log entry reaches them.
const (
	BeforeStore    Point = "store.before" // before entries are written to the Raft log
	AfterStore     Point = "store.after"
	BeforeApply    Point = "apply.before" // before entries are applied to the state machine
	AfterApply     Point = "apply.after"
	BeforeResponse Point = "answer.before"   // before responses are sent to clients
	BeforeSnapshot Point = "snapshot.before" // the snapshot is written but not yet finalized
	AfterSnapshot  Point = "snapshot.after"
	BeforeInstall  Point = "install.before" // before a snapshot is sent to another node
	BeforeRestore  Point = "restore.before" // the snapshot is read but not yet in use
	AfterRestore   Point = "restore.after"
	OnGained       Point = "leader.gained"
	OnLost         Point = "leader.lost"
)

// Points that a node reaches only while it archives messages.
const (
	BeforeArchive  Point = "archive.before"   // before a batch is written
	AfterArchive   Point = "archive.after"    // the batch is durable, but no snapshot refers to it yet
	DuringTransfer Point = "archive.transfer" // a follower has stored a chunk of rows or a file
	DuringCleanup  Point = "archive.cleanup"  // index entries are deleted but their rows remain
	DuringSeal     Point = "archive.seal"     // a generation is built, but not in the catalog
	AfterCatalog   Point = "archive.catalog"  // the catalog has changed, but the replaced generations remain
)

// Archive lists the points that a node reaches only while it archives messages.
var Archive = []Point{BeforeArchive, AfterArchive, DuringTransfer, DuringCleanup, DuringSeal, AfterCatalog}

// Log wraps a log store and hits a fault point before and after each write.
type Log struct{ raft.LogStore }

// IsMonotonic implements raft.MonotonicLogStore.
func (m Log) IsMonotonic() bool {
	inner, ok := m.LogStore.(raft.MonotonicLogStore)
	return ok && inner.IsMonotonic()
}

// StoreLogs implements raft.LogStore.
func (m Log) StoreLogs(logs []*raft.Log) error {
	Hit(BeforeStore)
	err := m.LogStore.StoreLogs(logs)
	Hit(AfterStore)
	return err
}
