package kafkadriver

import (
	"os/exec"
	"syscall"
)

// killWithParent stops the server even if the test binary exits without running its cleanups.
func killWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
