//go:build unix

package localcluster

import (
	"os"
	"os/exec"
	"syscall"
)

// Signals for pausing and resuming a process, which exist only on Unix.
var (
	pauseSignal    os.Signal = syscall.SIGSTOP
	continueSignal os.Signal = syscall.SIGCONT
)

func setProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }
