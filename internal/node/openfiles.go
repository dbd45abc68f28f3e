package node

import (
	"math"

	"github.com/kvonce/kvonce/transport"
)

const (
	unlimited = math.MaxUint64
	// ownFiles are kept free of callers, for the log, snapshots and the other nodes: without them a node ends.
	ownFiles = 512
	// fewest is how many connections a port takes all the same.
	fewest = 64
)

// maxConnections returns how many connections the client port and the HTTP port take, each.
func maxConnections(files uint64) int {
	if files <= ownFiles+2*fewest {
		return fewest
	}
	return int(min((files-ownFiles)/2, transport.DefaultMaxConnections))
}
