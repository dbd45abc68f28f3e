package node

import (
	"math"

	"github.com/kvonce/kvonce/transport"
)

const (
	unlimited = math.MaxUint64
	// reservedFiles is the number of file descriptors that client connections cannot use. The node
	// needs these descriptors for the log, snapshots and peer connections, and exits if it runs out
	// of them.
	reservedFiles = 512
	// minConnections is the number of connections that a port accepts regardless of the open file
	// limit.
	minConnections = 64
)

// maxConnections returns the connection limit for a given open file limit. The result applies
// separately to the client port and to the HTTP port. The ports leave at least a quarter of the
// descriptors, which archiveFiles and heldFiles share.
func maxConnections(files uint64) int {
	if files <= reservedFiles+2*minConnections {
		return minConnections
	}
	return int(min((files-max(reservedFiles, files/4))/2, transport.DefaultMaxConnections))
}

// archiveFiles returns how many table files the message archive keeps open: half of the file
// descriptors that the client and HTTP ports do not use.
func archiveFiles(files uint64) int {
	const maxFiles = 10_000
	return int(min((files-min(files, 2*uint64(maxConnections(files))))/2, maxFiles))
}

// heldFiles returns how many files the node holds open so that it can read them after a deletion.
// They use the half of the spare file descriptors that archiveFiles leaves. A backup can rescue a
// deleted archive only if all its tables were held: about 9,700 from a limit of 40,000 open files,
// and 256 at a limit of 4,096.
func heldFiles(files uint64) int {
	const minFiles = 64
	return max(minFiles, archiveFiles(files)-reservedFiles/2)
}
