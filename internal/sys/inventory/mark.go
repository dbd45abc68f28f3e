package inventory

import (
	"errors"
	"io"
)

// MarkBytes is the size of a mark.
const MarkBytes = 8

// mark is a part of a file that never changes. It reveals that the file was truncated, or
// overwritten with an older copy. Timestamps would not: chmod and backup tools change them too.
type mark struct {
	offset  int64
	content [MarkBytes]byte
}

// Mark records content that has been synced to a held file, and that its owner never overwrites.
func (f *Files) Mark(path string, offset int64, content [MarkBytes]byte) {
	if e := f.get(path); e != nil && e.held != nil {
		m := &mark{offset, content}
		e.newest.Store(m)
		e.checked.CompareAndSwap(nil, m)
	}
}

// MarkEnd marks the last bytes of a held file that is complete.
func (f *Files) MarkEnd(path string) {
	e := f.get(path)
	if e == nil || e.held == nil {
		return
	}
	var content [MarkBytes]byte
	if info, err := e.held.Stat(); err == nil {
		if _, err := e.held.ReadAt(content[:], info.Size()-MarkBytes); err == nil {
			f.Mark(path, info.Size()-MarkBytes, content)
		}
	}
}

// checkMark reads a mark from before the previous check, because a later one may have been appended
// after the damage. It moves on only to a mark that was written before a successful read.
func (e *entry) checkMark(path string) error {
	m, next := e.checked.Load(), e.newest.Load()
	if m == nil {
		return nil
	}
	var found [MarkBytes]byte
	switch _, err := e.held.ReadAt(found[:], m.offset); {
	case errors.Is(err, io.EOF), err == nil && found != m.content:
		return &LostError{Path: path, Replaced: true}
	case err == nil:
		e.checked.CompareAndSwap(m, next)
	}
	return nil
}
