// Package cluster runs kvnode processes and injects network and process faults. It requires Linux.
//
// There are two network backends. Netns gives each node a network namespace on a shared bridge. It
// requires root and the ip command, and works with a production binary. Loopback uses a proxy for
// each ordered pair of nodes, and requires a kvnode built with -tags faults.
//
// All resources are released when Close is called or when the process receives SIGINT or SIGTERM.
// Nodes exit with their parent process. Starting a cluster cleans up after earlier runs that
// crashed.
package cluster
