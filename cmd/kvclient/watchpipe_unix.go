//go:build unix

package main

import (
	"context"
	"os"

	"golang.org/x/sys/unix"
)

const pipePollMilliseconds = 200

// cancelOnClosedPipe stops a watch when the process that reads its output has exited, as in
// "kvclient watch KEY | head -1". Otherwise kvclient would detect the closed pipe only when it
// printed the next change, which may never come.
func (a *app) cancelOnClosedPipe(ctx context.Context, cancel func()) {
	output, ok := a.stdout.Writer.(pipe)
	if !ok {
		return
	}
	if info, err := output.file.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return
	}
	polled := []unix.PollFd{{Fd: int32(output.file.Fd())}}
	for ctx.Err() == nil {
		if n, _ := unix.Poll(polled, pipePollMilliseconds); n == 0 || polled[0].Revents == 0 {
			continue
		}
		if polled[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
			a.stdout.Printf("\n") // This write raises SIGPIPE, exactly as printing the next change would.
			cancel()
		}
		return
	}
}
