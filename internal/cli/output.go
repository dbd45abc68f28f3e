package cli

import (
	"fmt"
	"io"
	"sync"
)

// Output is a command's standard output. It records the first write error, so that the exit code
// can reflect it, and discards all later writes. It is safe for concurrent use.
//
// A write to a closed pipe is not recorded, because SIGPIPE terminates the process, as with other
// tools.
type Output struct {
	Writer io.Writer

	mu  sync.Mutex
	err error
}

// Write implements io.Writer.
func (o *Output) Write(p []byte) (n int, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err == nil {
		n, o.err = o.Writer.Write(p)
	}
	return n, o.err
}

// Printf writes formatted text. If the write fails, [Output.Err] returns the error.
func (o *Output) Printf(format string, args ...any) { _, _ = fmt.Fprintf(o, format, args...) }

// Err returns the first write error.
func (o *Output) Err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil {
		return fmt.Errorf("standard output: %w", o.err)
	}
	return nil
}
