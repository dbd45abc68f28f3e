//go:build linux

package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// filler is the byte that fills a stalled pipe. It is left out of the log file.
const filler = "\x00"

// logPipe carries a node's output to its log file, as a container runtime or journald does. It
// outlives the node's processes, so a node that restarts during a stall finds the pipe full.
type logPipe struct {
	in *os.File
	// fill is a second, nonblocking descriptor of the pipe. The node's own descriptor must block.
	fill int
	// The reader stalls when it receives a channel from stalls, until that channel is closed.
	stalls chan chan struct{}
	done   chan error
}

func newLogPipe(path string) (*logPipe, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	out, in, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	fill, err := unix.Open(fmt.Sprint("/proc/self/fd/", in.Fd()), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errors.Join(err, file.Close(), out.Close(), in.Close())
	}
	p := &logPipe{in: in, fill: fill, stalls: make(chan chan struct{}), done: make(chan error, 1)}
	go func() { p.done <- errors.Join(p.copy(file, out), file.Close(), out.Close()) }()
	return p, nil
}

func (p *logPipe) copy(file io.Writer, out io.Reader) error {
	for buffer := make([]byte, 64<<10); ; {
		n, err := out.Read(buffer)
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if _, err := file.Write(bytes.ReplaceAll(buffer[:n], []byte(filler), nil)); err != nil {
			return err
		}
		select {
		case resumed := <-p.stalls:
			<-resumed
		default:
		}
	}
}

// stall stops the reader and fills the pipe, as hours of logging would.
func (p *logPipe) stall(ctx context.Context) (resume func(), err error) {
	resumed := make(chan struct{})
	for stalled := false; !stalled; {
		_, _ = unix.Write(p.fill, []byte(filler)) // If the pipe is full, the reader wakes anyway.
		select {
		case p.stalls <- resumed:
			stalled = true
		case <-time.After(probeInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	p.fillUp()
	return sync.OnceFunc(func() { close(resumed) }), nil
}

// fillUp writes until not even one byte fits. The reader must be stalled, or that may never happen.
func (p *logPipe) fillUp() {
	for _, size := range []int{os.Getpagesize(), 1} {
		chunk := bytes.Repeat([]byte(filler), size)
		for err := error(nil); err == nil || errors.Is(err, unix.EINTR); {
			_, err = unix.Write(p.fill, chunk)
		}
	}
}

// close waits until all output is in the file. The node must have exited, and the reader must not
// be stalled.
func (p *logPipe) close() error {
	return errors.Join(p.in.Close(), unix.Close(p.fill), <-p.done)
}

// StallLog stops reading the node's output until the returned function is called, which must happen
// before the cluster is closed. It requires Config.LogPipes.
func (n *Node) StallLog(ctx context.Context) (resume func(), err error) {
	if n.log == nil {
		return nil, fmt.Errorf("node %s does not log to a pipe", n.ID())
	}
	return n.log.stall(ctx)
}

// pipeLogs creates the nodes' log pipes, if the configuration asks for them.
func (c *Cluster) pipeLogs() (err error) {
	if !c.config.LogPipes {
		return nil
	}
	for _, n := range c.nodes {
		if err := os.MkdirAll(n.Dir(), 0o700); err != nil {
			return err
		}
		if n.log, err = newLogPipe(n.LogPath()); err != nil {
			return err
		}
	}
	return nil
}
