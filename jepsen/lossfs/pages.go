//go:build !windows

package lossfs

import (
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
)

// pageSize is the unit, in bytes, in which a power cut keeps or loses data.
const pageSize = 4096

// A page holds written data that is not durable yet.
type page struct {
	data   [pageSize]byte
	failed bool // a sync of this page failed, so later syncs skip it
}

// read fills dest with the file's contents at off. The range must not extend past the end of the
// file.
func (f *file) read(dest []byte, off int64) error {
	if err := f.readBacking(dest, off); err != nil {
		return err
	}
	for done := 0; done < len(dest); {
		number, from := (off+int64(done))/pageSize, (off+int64(done))%pageSize
		n := min(len(dest)-done, int(pageSize-from))
		if p := f.pages[number]; p != nil {
			copy(dest[done:done+n], p.data[from:])
		}
		done += n
	}
	return nil
}

// readBacking fills dest from the backing file at off, padding with zeros.
func (f *file) readBacking(dest []byte, off int64) error {
	clear(dest)
	n := min(int64(len(dest)), f.backingSize-off)
	if n <= 0 || !f.durable() {
		return nil
	}
	b, err := os.Open(f.location.path())
	if err != nil {
		return err
	}
	_, err = b.ReadAt(dest[:n], off)
	if errors.Is(err, io.EOF) {
		err = syscall.EIO // the backing file was truncated externally
	}
	return errors.Join(err, b.Close())
}

// write copies data into the file's in-memory pages.
func (f *file) write(data []byte, off int64) error {
	for len(data) > 0 {
		number, from := off/pageSize, off%pageSize
		n := min(len(data), int(pageSize-from))
		p, err := f.page(number, n == pageSize)
		if err != nil {
			return err
		}
		copy(p.data[from:], data[:n])
		p.failed = false
		data, off = data[n:], off+int64(n)
	}
	return nil
}

// page returns the in-memory page with the given number, creating it if necessary. A new page is
// loaded from the backing file, unless the whole argument indicates that the caller will overwrite
// the entire page.
func (f *file) page(number int64, whole bool) (*page, error) {
	if p := f.pages[number]; p != nil {
		return p, nil
	}
	p := new(page)
	if !whole {
		if err := f.readBacking(p.data[:], number*pageSize); err != nil {
			return nil, err
		}
	}
	if f.pages == nil {
		f.pages = map[int64]*page{}
	}
	f.pages[number] = p
	return p, nil
}

// truncate sets the file's size, discarding data or padding with zeros.
func (f *file) truncate(size int64) {
	f.size, f.backingSize = size, min(f.backingSize, size)
	for number, p := range f.pages {
		switch start := number * pageSize; {
		case start >= size:
			delete(f.pages, number)
		case start+pageSize > size:
			clear(p.data[size-start:])
		}
	}
}

// markPagesFailed marks all pages as clean without writing them, as Linux does after a failed
// fsync.
func (f *file) markPagesFailed() {
	for _, p := range f.pages {
		p.failed = true
	}
}

// flush makes the contents durable, except for pages whose sync failed earlier.
func (f *file) flush() error {
	if !f.durable() {
		return nil
	}
	b, err := os.OpenFile(f.location.path(), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(f.flushTo(b), b.Close()); err != nil {
		return err
	}
	f.backingSize = f.size
	maps.DeleteFunc(f.pages, func(_ int64, p *page) bool { return !p.failed })
	return nil
}

func (f *file) flushTo(b *os.File) error {
	if err := b.Truncate(f.backingSize); err != nil { // truncated data must not reappear
		return err
	}
	for number, p := range f.pages {
		if p.failed {
			continue
		}
		if _, err := b.WriteAt(f.pageData(number), number*pageSize); err != nil {
			return err
		}
	}
	return b.Truncate(f.size)
}

// pageData returns the part of a page that lies before the end of the file.
func (f *file) pageData(number int64) []byte {
	return f.pages[number].data[:max(0, min(pageSize, f.size-number*pageSize))]
}

// tear makes a random subset of the pages durable, or no pages if the random source torn is nil. It
// returns the number of bytes in the pages that are lost.
func (f *file) tear(torn *rand.Rand) (lost int64, err error) {
	var b *os.File
	if torn != nil && f.durable() && len(f.pages) > 0 {
		if b, err = os.OpenFile(f.location.path(), os.O_WRONLY, 0); err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, b.Close()) }()
	}
	for _, number := range slices.Sorted(maps.Keys(f.pages)) {
		if b == nil || f.pages[number].failed || torn.IntN(2) == 0 {
			lost += int64(len(f.pageData(number)))
		} else if _, err := b.WriteAt(f.pageData(number), number*pageSize); err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// detach reads all contents into memory before the backing file is removed, because the file may
// still be open.
func (f *file) detach() error {
	for start := int64(0); start < f.backingSize; start += pageSize {
		if _, err := f.page(start/pageSize, false); err != nil {
			return err
		}
	}
	return nil
}
