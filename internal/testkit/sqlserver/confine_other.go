//go:build !linux

package sqlserver

import (
	"fmt"
	"os/exec"
)

func (s *Server) confine(*exec.Cmd) error {
	return fmt.Errorf("%w: running it as the user %s needs Linux", ErrNotInstalled, s.user)
}
