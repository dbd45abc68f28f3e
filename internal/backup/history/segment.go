package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/hashicorp/raft"
	"github.com/klauspost/compress/zstd"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// maxSegmentBytes limits what a reader allocates for one segment. Real segments are far smaller.
const maxSegmentBytes = 256 << 20

// Segment describes a stored run of consecutive log entries. Its name holds every field but Size.
type Segment struct {
	Name        string
	First, Last uint64
	// Term and Time are those of the last entry. Earliest is the lowest time of any command,
	// because the times of entries are not monotonic.
	Term           uint64
	Time, Earliest time.Time
	// Revision is the revision after the last entry, if HasRevision is set.
	Revision               uint64
	HasRevision, Encrypted bool
	Size                   int64
}

// Checkpoint describes the state after an entry.
type Checkpoint struct{ Revision, Digest uint64 }

// Content is what a segment holds. Of each entry, it keeps the index, term, type and data.
type Content struct {
	Entries []raft.Log
	End     *Checkpoint // nil if the writer did not know it
}

// Segments yields the segments that end after the given index, ascending by Last, from one listing.
func (h *History) Segments(ctx context.Context, after uint64) iter.Seq2[Segment, error] {
	return func(yield func(Segment, error) bool) {
		// A dot sorts after the hyphen that follows the last index in a name.
		for o, err := range h.store.List(ctx, h.prefix+logDir, h.logPosition(after)+".") {
			if err != nil {
				yield(Segment{}, err)
				return
			}
			s, ours := h.parseSegmentName(o.Name)
			s.Size = o.Size
			if ours && !yield(s, nil) {
				return
			}
		}
	}
}

// PutSegment stores consecutive committed entries, of which the last must be a command. The
// checkpoint describes the state after them, and is nil if that is unknown.
func (h *History) PutSegment(ctx context.Context, entries []raft.Log, end *Checkpoint) (Segment, error) {
	content := Content{entries, end}
	s, err := content.describe()
	if err != nil {
		return Segment{}, err
	}
	object := h.encodeSegment(content)
	if s.Encrypted = len(h.recipients) > 0; s.Encrypted {
		if object, err = h.encryptBytes(object); err != nil {
			return Segment{}, err
		}
	}
	s.Name, s.Size = h.SegmentName(s), int64(len(object))
	return s, h.store.Put(ctx, s.Name, bytes.NewReader(object))
}

// describe checks the entries and returns the fields of the segment's name.
func (c Content) describe() (Segment, error) {
	if len(c.Entries) == 0 || c.Entries[0].Index == 0 || c.Entries[len(c.Entries)-1].Type != raft.LogCommand {
		return Segment{}, errors.New("a segment must end with a command")
	}
	last := &c.Entries[len(c.Entries)-1]
	s := Segment{First: c.Entries[0].Index, Last: last.Index, Term: last.Term, Time: EntryTime(last)}
	s.Earliest = s.Time
	for i := range c.Entries {
		e := &c.Entries[i]
		if want := s.First + uint64(i); e.Index != want {
			return Segment{}, fmt.Errorf("a segment has entry %d in place of entry %d", e.Index, want)
		}
		if t := EntryTime(e); e.Type == raft.LogCommand && t.Before(s.Earliest) {
			s.Earliest = t
		}
	}
	if s.HasRevision = c.End != nil; s.HasRevision {
		s.Revision = c.End.Revision
	}
	return s, nil
}

// EntryTime returns the time that the leader gave a command.
func EntryTime(e *raft.Log) time.Time { return wallTime(fsm.EntryWall(e.Data)) }

func newEncoder() *zstd.Encoder {
	z, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(1<<20), zstd.WithEncoderCRC(false)) // never fails
	return z
}

func newDecoder() *zstd.Decoder {
	z, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxSegmentBytes)) // never fails
	return z
}

func (h *History) encodeSegment(c Content) []byte {
	size := 64
	for i := range c.Entries {
		size += len(c.Entries[i].Data) + 16
	}
	b := append(make([]byte, 0, size), h.cluster[:]...)
	b = canon.AppendBool(canon.AppendUint(b, c.Entries[0].Index), c.End != nil)
	if c.End != nil {
		b = canon.AppendUint(canon.AppendUint(b, c.End.Revision), c.End.Digest)
	}
	b = canon.AppendList(b, c.Entries, func(e *raft.Log, b []byte) []byte {
		return canon.AppendBytes(append(canon.AppendUint(b, e.Term), byte(e.Type)), e.Data)
	})
	object := h.encoder().EncodeAll(b, header(segmentKind))
	return append(object, trailer(object)...)
}

// FetchSegment returns a segment's decrypted but still compressed bytes, for DecodeSegment.
func (h *History) FetchSegment(ctx context.Context, s Segment, keys Keys) ([]byte, error) {
	name := h.SegmentName(s)
	object, err := h.readAll(ctx, name, maxSegmentBytes)
	if err != nil || !s.Encrypted {
		return object, err
	}
	plain, err := keys.decrypt(name, bytes.NewReader(object))
	if err != nil {
		return nil, err
	}
	if object, err = io.ReadAll(plain); err != nil {
		return nil, corrupt(name, "%v", err)
	}
	return object, nil
}

// readAll reads at most limit bytes of an object. A longer object then fails its checksum.
func (h *History) readAll(ctx context.Context, name string, limit int64) ([]byte, error) {
	r, err := h.store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(io.LimitReader(r, limit))
}

// DecodeSegment verifies that object holds the segment s of this cluster, and returns its content.
func (h *History) DecodeSegment(s Segment, object []byte) (Content, error) {
	name := h.SegmentName(s)
	body, err := unwrap(name, segmentKind, object)
	if err != nil {
		return Content{}, err
	}
	if body, err = h.decoder().DecodeAll(body, nil); err != nil {
		return Content{}, corrupt(name, "%v", err)
	}
	cluster, c, err := decodeContent(body)
	if err != nil {
		return Content{}, corrupt(name, "%v", err)
	}
	inside, err := c.describe()
	inside.Encrypted = s.Encrypted
	switch {
	case err != nil:
		return Content{}, corrupt(name, "%v", err)
	case cluster != h.cluster || h.SegmentName(inside) != name:
		return Content{}, corrupt(name, "its name does not match its content, entries %d to %d of cluster %x",
			inside.First, inside.Last, cluster)
	}
	return c, nil
}

func decodeContent(body []byte) (cluster fsm.ID, c Content, err error) {
	in := canon.NewReader(body)
	copy(cluster[:], in.Fixed(len(cluster)))
	index := in.Uint()
	if in.Bool() {
		c.End = &Checkpoint{Revision: in.Uint(), Digest: in.Uint()}
	}
	c.Entries = canon.ReadList(in, in.Len(), func(in *canon.Reader) raft.Log {
		e := raft.Log{Index: index, Term: in.Uint(), Type: raft.LogType(in.Byte()), Data: in.Bytes(maxSegmentBytes)}
		index++
		return e
	})
	return cluster, c, in.Done()
}
