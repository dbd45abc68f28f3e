package archive

import (
	"encoding/binary"
	"errors"
	"io"
	"math"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/state/canon"
)

const (
	// bytesPerSync keeps one large sync at the end of a file from looking like a stall.
	bytesPerSync = 512 << 10
	// checksumStep is how many bytes of a file are read between calls to a pace function.
	checksumStep = 8 << 20
)

// disk is the directory that holds the archive, and the file system that it is on.
type disk struct {
	vfs.FS
	parent  string
	tracked *trackedFS // nil without Options.Files
}

func newDisk(parent string, o *Options, stalled func(error)) *disk {
	d := &disk{FS: o.FS, parent: parent}
	if d.FS == nil {
		d.FS = vfs.Default
	}
	if o.Files != nil {
		d.tracked = &trackedFS{d.FS, d.PathDir(d.path(databaseDir)), o.Files, o.MaxHeldFiles}
		d.FS = d.tracked
	}
	if o.StallTimeout > 0 {
		d.FS = &watchedFS{d.FS, o.StallTimeout, stalled}
	}
	return d
}

func (d *disk) path(name string) string { return d.PathJoin(d.parent, name) }

// writeBudget returns how many bytes one step of cleanup may write. It leaves most of the free
// space to the Raft log and to Pebble's compactions.
func (d *disk) writeBudget() uint64 { return d.freeBytes() / 4 }

func (d *disk) freeBytes() uint64 {
	usage, err := d.GetDiskUsage(d.parent)
	if err != nil { // not all file systems report their free space
		return math.MaxUint64
	}
	return usage.AvailBytes
}

// makeDir creates an empty directory, and removes what an interrupted creation left there.
func (d *disk) makeDir(dir string) error {
	if err := d.RemoveAll(dir); err != nil {
		return err
	}
	if err := d.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return d.syncDir(d.PathDir(dir))
}

func appendChecksum(b []byte) []byte { return binary.BigEndian.AppendUint64(b, xxhash.Sum64(b)) }

// cutChecksum removes the trailing checksum from b and reports whether the checksum is valid.
func cutChecksum(b []byte) (content []byte, valid bool) {
	end := len(b) - 8
	if end < 0 || binary.BigEndian.Uint64(b[end:]) != xxhash.Sum64(b[:end]) {
		return nil, false
	}
	return b[:end], true
}

// openChecked returns a reader for the content between a version byte and a checksum. The reader
// has failed if either is wrong.
func openChecked(b []byte, version byte) *canon.Reader {
	content, valid := cutChecksum(b)
	in := canon.NewReader(content)
	if !valid {
		in.Fail(errors.New("checksum mismatch"))
	} else if in.Byte() != version {
		in.Fail(errors.New("unsupported version"))
	}
	return in
}

func (d *disk) withFile(path string, use func(vfs.File) error) error {
	f, err := d.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}

// fromStart reads a file from its beginning, whatever its current offset.
func fromStart(f vfs.File) io.Reader { return io.NewSectionReader(f, 0, 1<<62) }

func (d *disk) readFile(path string) (b []byte, err error) {
	err = d.withFile(path, func(f vfs.File) (err error) {
		b, err = io.ReadAll(fromStart(f))
		return err
	})
	return b, err
}

// describeFile reads a file to compute its size and checksum.
func (d *disk) describeFile(dir, name string, pace func(int) error) (sealedFile, error) {
	found, sum := sealedFile{name: name}, xxhash.New()
	err := d.withFile(d.PathJoin(dir, name), func(f vfs.File) error {
		for r := fromStart(f); ; {
			n, err := io.Copy(sum, io.LimitReader(r, checksumStep))
			if found.size += uint64(n); err != nil || n < checksumStep {
				return err
			}
			if err := pace(0); err != nil {
				return err
			}
		}
	})
	found.sum = sum.Sum64()
	return found, err
}

func (d *disk) createFile(path string) (vfs.File, error) {
	f, err := d.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	return vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync}), nil
}

func writeBytes(b []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(append([]byte(nil), b...)) // Pebble's files may change the argument
		return err
	}
}

// replaceFile writes a file atomically and durably.
func (d *disk) replaceFile(path string, write func(io.Writer) error) error {
	temporary := path + ".new"
	f, err := d.createFile(temporary)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		return errors.Join(err, f.Close(), d.Remove(temporary))
	}
	return d.finishFile(f, temporary, path)
}

// finishFile closes a temporary file, and durably gives it its final name.
func (d *disk) finishFile(f vfs.File, temporary, path string) error {
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := d.Rename(temporary, path); err != nil {
		return err
	}
	return d.syncDir(d.PathDir(path))
}

func (d *disk) syncDir(path string) error {
	dir, err := d.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
