package history

import (
	"bytes"
	"context"
	"strings"
)

const notesDir = "notes/"

// NoteKind is what a note says about an object.
type NoteKind string

// The kinds of notes.
const (
	// Disputed means that a cluster with this ID has found that the object is not of its history.
	Disputed NoteKind = "disputed"
	// MixedKeys means that a segment after this base is encrypted for other recipients.
	MixedKeys NoteKind = "mixed-keys"
)

// Note is an empty object whose name says something about a base or segment. It applies for as
// long as that object exists.
type Note struct {
	Kind   NoteKind
	Object string
}

// NoteName returns the name under which a note is stored.
func (h *History) NoteName(n Note) string {
	return h.prefix + notesDir + string(n.Kind) + "/" + strings.TrimPrefix(n.Object, h.prefix)
}

// PutNote stores a note unless it exists, because a locked bucket refuses overwrites.
func (h *History) PutNote(ctx context.Context, n Note) error {
	if exists, err := h.Exists(ctx, h.NoteName(n)); exists || err != nil {
		return err
	}
	return h.store.Put(ctx, h.NoteName(n), bytes.NewReader(nil))
}

// Notes returns the notes that apply, and the names of those whose objects are gone.
func (h *History) Notes(ctx context.Context) (notes []Note, obsolete []string, err error) {
	for o, err := range h.store.List(ctx, h.prefix+notesDir, "") {
		if err != nil {
			return nil, nil, err
		}
		kind, object, _ := strings.Cut(strings.TrimPrefix(o.Name, h.prefix+notesDir), "/")
		n := Note{NoteKind(kind), h.prefix + object}
		if h.FirstIndex(n.Object) == 0 {
			continue
		}
		switch exists, err := h.Exists(ctx, n.Object); {
		case err != nil:
			return nil, nil, err
		case exists:
			notes = append(notes, n)
		default:
			obsolete = append(obsolete, o.Name)
		}
	}
	return notes, obsolete, nil
}

// FirstIndex returns the index of a base, the first index of a segment, or 0 for any other name.
func (h *History) FirstIndex(name string) uint64 {
	if s, ok := h.parseSegmentName(name); ok {
		return s.First
	}
	if b, _, ok := h.parseBaseName(name); ok {
		return b.Index
	}
	return 0
}

// Exists reports whether the store lists an object.
func (h *History) Exists(ctx context.Context, name string) (bool, error) {
	for o, err := range h.store.List(ctx, name, "") {
		return o.Name == name, err
	}
	return false, nil
}
