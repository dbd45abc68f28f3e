//go:build linux

package cluster

import (
	"context"
	"net"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// dialTimeout is the timeout for connecting to a node from its own namespace.
const dialTimeout = time.Second

// site is the adapter that makes package localcluster run its nodes in this cluster's network.
type site struct{ cluster *Cluster }

func (s site) Host(id string) string { return s.cluster.run.address(s.cluster.Node(id).number) }

func (s site) LogPath(id string) string { return filepath.Join(s.cluster.Node(id).Dir(), "log") }

// Start starts a node's process from the node's own thread, so that the process inherits the
// thread's namespace. The node is killed when that thread exits, so it does not keep running if the
// harness dies without stopping it.
func (s site) Start(id string, cmd *exec.Cmd) error {
	n := s.cluster.Node(id)
	cmd.Path = n.Binary()
	flags, _ := n.flags.Load().([]string)
	cmd.Args = append(n.withAddresses(cmd.Args), flags...)
	cmd.Env = append(cmd.Env, "KVNODE_CLOCK_OFFSET_FILE="+n.ClockFile(), "KVNODE_FAULT_POINT_FILE="+n.PointFile(), s.cluster.run.envMarker())
	cmd.Env = append(cmd.Env, s.cluster.network.environment(n.number)...)
	cmd.Env = append(cmd.Env, s.cluster.config.Env...)
	cmd.Env = append(cmd.Env, n.archiveThreshold(), "KVNODE_DISK_FREE_FILE="+n.FreeSpaceFile())
	if n.log != nil {
		cmd.Stdout, cmd.Stderr = n.log.in, n.log.in
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return n.thread.do(cmd.Start)
}

// Dial connects to the node's current client port from the node's own namespace, bypassing all
// faults.
func (s site) Dial(ctx context.Context, id, _ string) (net.Conn, error) {
	n := s.cluster.Node(id)
	return n.Dial(ctx, n.ClientAddress())
}
