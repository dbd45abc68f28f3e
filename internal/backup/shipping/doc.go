// Package shipping keeps a continuous backup: it copies a node's committed log, and a base from
// time to time, to an object store.
//
// Nodes coordinate through the store, and ask each other only for their settings.
// Committed entries are identical on all nodes, so overlapping uploads are harmless and no lock is
// needed. Nothing here can delay the cluster: the shipper reads the log from disk, holds one segment
// in memory, and proposes no entry.
package shipping
