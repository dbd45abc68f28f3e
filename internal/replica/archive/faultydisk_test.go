package archive

import (
	"bytes"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

type diskFault string

const (
	ioError    diskFault = "io-error"    // one operation of any kind fails
	fullDisk   diskFault = "full-disk"   // from one operation on, all that need space fail
	flippedBit diskFault = "flipped-bit" // one read of a table returns wrong data
	powerCut   diskFault = "power-cut"   // the files are captured just before one change
)

// faultyDisk injects a fault at the nth of the operations that the fault can affect.
type faultyDisk struct {
	files    *memFS
	fault    diskFault
	nth      int
	activity atomic.Int64

	mu         sync.Mutex
	armed      bool
	candidates int
	hit        *errorfs.Op
	captured   *memFS // the files at the power cut
}

func (d *faultyDisk) mount() vfs.FS {
	return &misreadingFS{errorfs.Wrap(d.files, errorfs.InjectorFunc(d.inject)), d.misread}
}

// during enables the fault while f and the background work that it causes run.
func (d *faultyDisk) during(f func() error) error {
	d.armWhenIdle(true)
	defer d.armWhenIdle(false)
	return f()
}

// armWhenIdle gives Pebble's background work time to end. If it resumes later, that only changes
// which operation the fault hits.
func (d *faultyDisk) armWhenIdle(armed bool) {
	for seen := int64(-1); seen != d.activity.Load(); time.Sleep(time.Millisecond) {
		seen = d.activity.Load()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.armed = armed
}

func (d *faultyDisk) inject(op errorfs.Op) error {
	d.activity.Add(1)
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !d.armed:
	case d.fault == ioError && !syncsMarker(op) && d.due(op):
		return syscall.EIO
	case d.fault == fullDisk && needsSpace(op) && (d.hit != nil || d.due(op)):
		return syscall.ENOSPC
	case d.fault == powerCut && op.Kind.ReadOrWrite() == errorfs.OpIsWrite && d.due(op):
		d.captured = d.cutPower()
	}
	return nil
}

func (d *faultyDisk) misread(b []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.armed && d.fault == flippedBit && d.due(errorfs.Op{Kind: errorfs.OpFileReadAt}) {
		b[len(b)/2] ^= 1
	}
	return nil
}

func (d *faultyDisk) due(op errorfs.Op) bool {
	if d.candidates++; d.candidates != d.nth {
		return false
	}
	d.hit = &op
	return true
}

// cutPower returns a copy of the files with none, half or all of the unsynced data.
func (d *faultyDisk) cutPower() *memFS {
	random := rand.New(rand.NewPCG(uint64(d.nth), 1))
	return d.files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: d.nth % 3 * 50, RNG: random})
}

func needsSpace(op errorfs.Op) bool {
	return op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpLink
}

// syncsMarker reports whether Pebble is syncing the directory of a new marker file. If that fails,
// Pebble panics, possibly in its own goroutine, and the process ends as it does in a power cut.
func syncsMarker(op errorfs.Op) bool {
	return op.Kind == errorfs.OpFileSync && bytes.Contains(debug.Stack(), []byte("(*Marker).Move"))
}
