package node

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/writable"
)

// Check reports problems that New tolerates but that would surface in Run. It creates no files.
func (n *Node) Check() error {
	err := n.keys.Check()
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
