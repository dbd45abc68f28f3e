package kvoncetest

import (
	"fmt"
	"io"
	"log"
	"os"
	"reflect"
	"sync"
)

// raft-wal imports capnslog, whose init function takes over the standard logger. That would change
// the log output of the code under test.
func init() {
	if w := log.Writer(); w != nil && reflect.TypeOf(w).PkgPath() == "github.com/coreos/pkg/capnslog" {
		log.SetOutput(os.Stderr)
		log.SetFlags(log.LstdFlags)
	}
}

// output discards what is written after it is closed. A crashed node must be silent, and writing to
// a test that has ended would panic.
type output struct {
	mu sync.Mutex
	to io.Writer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.to.Write(p)
}

func (o *output) printf(format string, args ...any) {
	fmt.Fprintln(o, "kvoncetest:", fmt.Sprintf(format, args...))
}

func (o *output) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.to = io.Discard
}
