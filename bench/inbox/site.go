package main

import (
	"context"
	"net"
	"os/exec"
	"path/filepath"
)

// site is a localcluster.Site that runs nodes on loopback. When a Site is set, localcluster accepts
// data directories that it did not create, and starts a node only on request.
type site struct {
	dir string
	// flags and env are added whenever a node starts.
	flags, env []string
}

// Host implements localcluster.Site.
func (*site) Host(string) string { return "127.0.0.1" }

// LogPath implements localcluster.Site. Logs are kept outside the data directories, because the
// benchmark measures the size of those directories.
func (s *site) LogPath(id string) string { return filepath.Join(s.dir, id+".log") }

// Start implements localcluster.Site.
func (s *site) Start(_ string, cmd *exec.Cmd) error {
	cmd.Args, cmd.Env = append(cmd.Args, s.flags...), append(cmd.Env, s.env...)
	return cmd.Start()
}

// Dial implements localcluster.Site.
func (*site) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
