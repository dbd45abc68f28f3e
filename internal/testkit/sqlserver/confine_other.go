//go:build !linux

package sqlserver

import (
	"fmt"
	"os/exec"
)

func (s *Server) confine(*exec.Cmd) error {
	return fmt.Errorf("%w: running it needs Linux", ErrNotInstalled)
}
