package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/internal/writable"
)

// Check reports problems that New tolerates but that would surface in Run. It creates no files.
func (n *Node) Check() error {
	err := errors.Join(n.keys.Check(), n.config.checkListeners(), n.config.checkIdentity())
	for _, d := range []struct{ flag, path string }{
		{"--data-dir", n.config.DataDir},
		{"--data-dir", filepath.Join(n.config.DataDir, raftFolder)}, // a restore by root leaves it owned by root
		{"--backup-dir", n.config.Backups.Dir},
	} {
		if d.path == "" {
			continue
		}
		if cause := writable.Dir(d.path); cause != nil {
			return errors.Join(err, fmt.Errorf("%s must be writable by the user that runs the node: %w", d.flag, cause))
		}
	}
	return err
}

func (c *Config) checkListeners() error {
	used := map[string]string{}
	for _, l := range []struct{ flag, address string }{
		{"--listen-client", c.ListenClient}, {"--listen-raft", c.ListenRaft}, {"--listen-http", c.ListenHTTP},
	} {
		if other, ok := used[l.address]; ok && !strings.HasSuffix(l.address, ":0") {
			return fmt.Errorf("%s and %s are both %s; use different ports", other, l.flag, l.address)
		}
		used[l.address] = l.flag
	}
	return nil
}

// checkIdentity takes no lock, because the node may be running.
func (c *Config) checkIdentity() error {
	text, err := os.ReadFile(filepath.Join(c.DataDir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return (&folder{dir: c.DataDir}).parseIdentity(text, c.ID, c.ClusterName)
}
