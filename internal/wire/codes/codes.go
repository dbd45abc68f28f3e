// Package codes defines the error codes and maps them to HTTP statuses, exit codes and Go errors.
package codes

import (
	"iter"
	"sync"
)

// Row describes an error code and how each interface reports it.
type Row struct {
	// Name is the code itself, which is the same in all interfaces.
	Name    string
	Meaning string
	// HTTP is the HTTP status, or 0 if the HTTP API never returns this code.
	HTTP int
	// Exit is the exit code that kvclient uses if the outcome is known. If Exit is 0, the outcome
	// determines the exit code.
	Exit int
	// Err is the name of the matching sentinel error in package client, if any.
	Err string
	// GRPC is the gRPC status that represents this code in the Cluster service, whose responses
	// have no code field.
	GRPC string
	// Class is the name of the error class in the Python and TypeScript clients. If it is empty,
	// the outcome and the HTTP status determine the class.
	Class string
}

// Group is a set of codes that callers handle in a similar way.
type Group struct {
	Title  string
	Advice string
	Rows   []Row
}

// Rows yields the rows of all groups.
func Rows() iter.Seq[Row] {
	return func(yield func(Row) bool) {
		for _, g := range Table {
			for _, row := range g.Rows {
				if !yield(row) {
					return
				}
			}
		}
	}
}

// Of returns the row for a code. It returns the zero Row for an unknown code, which may come from a
// newer node.
func Of(name string) Row { return byName()[name] }

// byName returns an index of the rows by code. It is cached because errors are compared often.
var byName = sync.OnceValue(func() map[string]Row {
	rows := map[string]Row{}
	for row := range Rows() {
		rows[row.Name] = row
	}
	return rows
})

// OfGRPC returns the row for a gRPC status from the Cluster service. Most statuses have no matching
// error code, and OfGRPC returns the zero Row for them.
func OfGRPC(status string) Row {
	for row := range Rows() {
		if row.GRPC == status {
			return row
		}
	}
	return Row{}
}

// Exit is an exit code of kvclient.
type Exit struct {
	Code    int
	Meaning string
}

// Exits lists all exit codes of kvclient.
var Exits = []Exit{
	{0, "success"},
	{1, "other error, including a write that was applied but whose response is gone"},
	{2, "usage error or invalid input"},
	{3, "not found"},
	{4, "rejected: comparison failed, not a number, overflow, or change refused"},
	{5, "unavailable; the request was not applied"},
	{6, "outcome unknown; the request may have been applied"},
	{7, "limit or quota exceeded"},
	{8, "authentication failed or permission denied"},
	{9, "degraded: a node is down or not ready, or the cluster is split"},
	{10, "the backup is corrupt, or the file is not a backup"},
	{130, "interrupted by a signal; any output may be partial"},
}
