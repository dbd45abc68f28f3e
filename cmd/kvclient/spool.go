package main

import (
	"bytes"
	"cmp"
	"io"
	"math"
	"os"
)

// listBuffer is how much of a listing is kept in memory.
const listBuffer = 1 << 20

// spool holds a listing that is needed later, and moves it to a temporary file as it grows.
type spool struct {
	bytes.Buffer // what follows the contents of the file
	file         *os.File
	size         int64 // of the file
	failed       bool
}

// spill moves a full buffer to the file. If that fails, as in a container without a temporary
// directory, the rest stays in memory, because the listing may well fit there.
func (s *spool) spill(a *app) {
	if s.Len() < listBuffer || s.failed {
		return
	}
	defer a.watchdog.Pause()()
	if err := s.writeFile(); err != nil {
		s.failed = true
		a.hint("keeping the listing in memory: %v; set TMPDIR to a writable directory with free space", err)
	}
}

func (s *spool) writeFile() (err error) {
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "kvclient-"); err != nil {
			return err
		}
		_ = os.Remove(s.file.Name()) // so that a kill leaves no data behind
	}
	n, err := s.WriteTo(s.file)
	s.size += n
	return err
}

// reader returns everything that was written, and consumes the buffer.
func (s *spool) reader() io.Reader { return s.fileFollowedBy(&s.Buffer) }

// printSpool prints everything that was written, and consumes the buffer.
func (a *app) printSpool(s *spool) error {
	defer a.watchdog.Pause()()
	_, err := io.Copy(a.stdout, s.reader())
	return cmp.Or(a.outputErr(), err)
}

func (s *spool) fileFollowedBy(rest io.Reader) io.Reader {
	if s.file == nil {
		return rest
	}
	return io.MultiReader(io.NewSectionReader(s.file, 0, s.size), rest)
}

// twoPasses returns a reader for the rest of the input, and a function that starts another pass
// once that reader has reached the end. Unless the input is a regular file, the first pass copies
// it into the spool, so that the caller can reject bad input without waiting for its end.
func (s *spool) twoPasses(a *app, in io.Reader) (first io.Reader, again func() io.Reader) {
	if f, ok := in.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			if start, err := f.Seek(0, io.SeekCurrent); err == nil {
				again = func() io.Reader { return io.NewSectionReader(f, start, math.MaxInt64-start) }
				return again(), again
			}
		}
	}
	again = func() io.Reader { return s.fileFollowedBy(bytes.NewReader(s.Bytes())) }
	return io.TeeReader(in, spillingWriter{s, a}), again
}

// spillingWriter adds to a spool, and spills it whenever its buffer is full.
type spillingWriter struct {
	spool *spool
	app   *app
}

func (w spillingWriter) Write(p []byte) (int, error) {
	n, err := w.spool.Write(p)
	w.spool.spill(w.app)
	return n, err
}

func (s *spool) close() {
	if s.file != nil {
		_ = s.file.Close()           // its contents are no longer needed
		_ = os.Remove(s.file.Name()) // Windows cannot remove an open file
	}
}
