package watch

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// A saved history is a sequence of frames: a header, and then each chunk from the oldest to the
// newest. The header names the last revision, which reveals a file that lacks its last frames.
//
//	header: formatName, cluster, floor, head
//	chunk:  last revision, events, omitted ranges
//
// A new format needs a new name. It needs no reader for the old one, because a node can start
// without its history.
const formatName = "kvonce watch history 1"

const ioBufferBytes = 256 << 10

var errInvalidChunk = errors.New("a chunk's revisions are inconsistent")

// write encodes the history. It fails if ctx is done first.
func (s *Saved) write(ctx context.Context, w io.Writer) error {
	buffered := bufio.NewWriterSize(w, ioBufferBytes)
	frames := frameWriter{to: buffered}
	body := s.appendHeader(nil)
	if err := frames.write(body); err != nil {
		return err
	}
	for _, c := range s.history.chunks {
		if err := ctx.Err(); err != nil {
			return err
		}
		body = c.append(body[:0])
		if err := frames.write(body); err != nil {
			return err
		}
	}
	return buffered.Flush()
}

func (s *Saved) appendHeader(b []byte) []byte {
	b = canon.AppendBytes(b, formatName)
	b = append(b, s.cluster[:]...)
	b = canon.AppendUint(b, s.history.floor)
	return canon.AppendUint(b, s.history.head)
}

func (c *chunk) append(b []byte) []byte {
	b = canon.AppendUint(b, c.last)
	b = canon.AppendList(b, c.events, appendEvent)
	return canon.AppendList(b, c.omitted, appendRange)
}

func appendEvent(e *fsm.Event, b []byte) []byte {
	return canon.AppendPrefixed(b, func(b []byte) []byte {
		b, _ = e.AppendBinary(b) // never fails
		return b
	})
}

func appendRange(r *Range, b []byte) []byte {
	b = canon.AppendBytes(b, r.Start)
	return canon.AppendBytes(b, r.End)
}

// readSaved decodes what [Saved.write] wrote, and keeps the newest changes that fit in
// historyBytes.
func readSaved(r io.Reader, historyBytes int) (*Saved, error) {
	frames := frameReader{from: bufio.NewReaderSize(r, ioBufferBytes)}
	s := &Saved{history: history{limit: historyBytes}}
	body, err := frames.read()
	if err != nil {
		return nil, err
	}
	head, err := s.readHeader(body)
	if err != nil {
		return nil, err
	}
	for s.history.head < head {
		if body, err = frames.read(); err != nil {
			return nil, err
		}
		c, err := readChunk(body, s.history.head+1)
		if err != nil {
			return nil, err
		}
		s.history.add(c)
	}
	if s.history.head != head {
		return nil, errInvalidChunk
	}
	return s, nil
}

// readHeader starts an empty history, and returns the revision that its chunks must reach.
func (s *Saved) readHeader(body []byte) (head uint64, err error) {
	r := canon.NewReader(body)
	if name := r.Bytes(uint64(len(body))); string(name) != formatName {
		return 0, fmt.Errorf("the format is not %q", formatName)
	}
	copy(s.cluster[:], r.Fixed(len(s.cluster)))
	s.history.restart(r.Uint())
	head = r.Uint()
	return head, r.Done()
}

func readChunk(body []byte, first uint64) (*chunk, error) {
	r := canon.NewReader(body)
	c := &chunk{first: first, last: r.Uint()}
	c.events = canon.ReadList(r, len(body), readEvent)
	c.omitted = canon.ReadList(r, len(body), readRange)
	if err := r.Done(); err != nil {
		return nil, err
	}
	if !c.consistent() {
		return nil, errInvalidChunk
	}
	c.bytes = c.size()
	return c, nil
}

// consistent reports whether the chunk has the shape that watchers and upTo rely on.
func (c *chunk) consistent() bool {
	if c.omitted != nil {
		return c.first == c.last && len(c.events) == 0
	}
	revision := c.first
	for i := range c.events {
		if c.events[i].Revision < revision {
			return false
		}
		revision = c.events[i].Revision
	}
	return revision <= c.last
}

func readEvent(r *canon.Reader) (e fsm.Event) {
	if err := e.UnmarshalBinary(r.Bytes(math.MaxInt32)); err != nil {
		r.Fail(err)
	}
	return e
}

func readRange(r *canon.Reader) Range {
	start := string(r.Bytes(math.MaxInt32))
	end := string(r.Bytes(math.MaxInt32))
	return Range{start, end}
}
