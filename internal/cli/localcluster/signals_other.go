//go:build !unix

package localcluster

import (
	"os"
	"os/exec"
	"syscall"
)

// Processes cannot be paused on this platform. Sending these invalid signals fails.
var (
	pauseSignal    os.Signal = syscall.Signal(-1)
	continueSignal os.Signal = syscall.Signal(-1)
)

func setProcessGroup(*exec.Cmd) {}
