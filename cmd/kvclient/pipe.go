package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

var errInterrupted = &exitError{error: errors.New("interrupted by a signal"), code: exitInterrupted}

// pipe is a standard stream whose other end may stop reading or writing. A caught signal does not
// interrupt a system call that waits for it, so the call is abandoned shortly after the signal.
type pipe struct {
	file      *os.File
	signalled context.Context
}

// interruptible wraps a standard stream that is a pipe or a socket.
func interruptible(signalled context.Context, file *os.File) io.ReadWriter {
	info, err := file.Stat()
	if err != nil || info.Mode()&(os.ModeNamedPipe|os.ModeSocket) == 0 {
		return file
	}
	return pipe{file, signalled}
}

// Read fails after a signal, even if more input is available.
func (p pipe) Read(b []byte) (int, error) {
	if p.signalled.Err() != nil {
		return 0, errInterrupted
	}
	buffer := make([]byte, len(b))
	n, err := p.transfer(p.file.Read, buffer)
	return copy(b, buffer[:n]), err
}

// Write continues to work after a signal, so that a command can print its partial results.
func (p pipe) Write(b []byte) (int, error) { return p.transfer(p.file.Write, bytes.Clone(b)) }

// transfer needs a buffer of its own, because an abandoned call keeps using it.
func (p pipe) transfer(call func([]byte) (int, error), buffer []byte) (int, error) {
	var n int
	var err error
	stalled := nonblock.Run(p.signalled, func(context.Context) { n, err = call(buffer) })
	if stalled != nil {
		return 0, errInterrupted
	}
	return n, err
}
