// Package localcluster starts, supervises and stops a cluster of kvnode processes on this machine.
//
// Each node has a supervisor goroutine, which owns the node's process and restarts it as
// configured. All other code sends requests to that goroutine. Each node's standard input is a pipe
// from this process, so the nodes shut down whenever this process dies.
package localcluster
