//go:build linux

package cluster

// PassedTo returns the number of bytes that the Loopback proxies forwarded from one node to another
// node's Raft port.
func (c *Cluster) PassedTo(from, to *Node) int64 {
	x := c.network.(*loopback).proxies[pair{from.number, to.number}]
	return x[0].Stats().Passed[0]
}
