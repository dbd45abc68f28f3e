package archive

import (
	"encoding/binary"
	"errors"
	"io"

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

func (s *pebbleStore) withFile(path string, use func(vfs.File) error) error {
	f, err := s.fs.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}

// fromStart reads by offset, which the stall detection covers.
func fromStart(f vfs.File) io.Reader { return io.NewSectionReader(f, 0, 1<<62) }

func (s *pebbleStore) readFile(path string) (b []byte, err error) {
	err = s.withFile(path, func(f vfs.File) (err error) {
		b, err = io.ReadAll(fromStart(f))
		return err
	})
	return b, err
}

// describeFile reads a file to compute its size and checksum.
func (s *pebbleStore) describeFile(dir, name string, pace func(int) error) (sealedFile, error) {
	found, sum := sealedFile{name: name}, xxhash.New()
	err := s.withFile(s.fs.PathJoin(dir, name), func(f vfs.File) error {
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

func (s *pebbleStore) createFile(path string) (vfs.File, error) {
	f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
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
func (s *pebbleStore) replaceFile(path string, write func(io.Writer) error) error {
	temporary := path + ".new"
	f, err := s.createFile(temporary)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		return errors.Join(err, f.Close(), s.fs.Remove(temporary))
	}
	return s.finishFile(f, temporary, path)
}

// finishFile closes a temporary file, and durably gives it its final name.
func (s *pebbleStore) finishFile(f vfs.File, temporary, path string) error {
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := s.fs.Rename(temporary, path); err != nil {
		return err
	}
	return s.syncDir(s.fs.PathDir(path))
}

func (s *pebbleStore) syncDir(path string) error {
	dir, err := s.fs.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
