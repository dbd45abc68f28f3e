package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// A generation is copied if the follower needs this share of it, and gets at most that share twice.
const minNeededShare, maxRepeatedShare = 0.125, 0.25

var errFileCorrupt = errors.New("a file was corrupted during the transfer")

// sender is the leader's side of one transfer.
type sender struct {
	catalog  *catalog
	snapshot State
	call     func(request []byte, records int) ([]byte, error)
	copied   map[*generation]bool
	data     []byte
}

func (s *pebbleStore) Send(snapshot State, call func(request []byte, records int) ([]byte, error)) error {
	s.sending.Add(1)
	defer s.sending.Add(-1)
	if err := s.Flush(snapshot.Extent); err != nil {
		return err
	}
	t := &sender{catalog: s.catalog, snapshot: snapshot, call: call, copied: map[*generation]bool{}}
	if quota := s.catalog.quota.Load(); quota != nil {
		if _, err := call(encodeQuota(snapshot.Cluster, *quota), 0); err != nil {
			return err
		}
		if err := t.sendGenerations(); err != nil {
			return err
		}
	}
	return t.sendRows(snapshot.Extent.Bound())
}

// sendGenerations copies generations from the oldest to the newest. Before each, it completes the
// earlier times. That advances the follower's progress, which is all that the next leader can use.
func (t *sender) sendGenerations() error {
	wanted, err := t.exchange(t.chunkBefore(t.snapshot.Extent.Bound()))
	for err == nil && !wanted.complete() {
		g := t.nextGeneration(wanted.from)
		if g == nil {
			break
		}
		if err = t.sendRows(g.seal.first); err == nil {
			err = t.catalog.whileHeld(g, func() error { return t.sendGeneration(g) })
		}
		wanted.from = max(wanted.from, g.seal.first)
	}
	return err
}

// nextGeneration returns the oldest generation that is worth copying to a follower that has all
// records before the given cluster time.
func (t *sender) nextGeneration(from uint64) (next *generation) {
	live, all := t.snapshot.Extent, inbox.NewExtent()
	for _, g := range t.catalog.list() {
		if l := g.seal; l != nil && !t.copied[g] && (next == nil || l.first < next.seal.first) &&
			l.shareOf(l.needed(live, from, live.Bound())) >= minNeededShare &&
			l.shareOf(l.needed(all, from, live.Bound())) >= 1-maxRepeatedShare {
			next = g
		}
	}
	return next
}

func (t *sender) chunkBefore(bound uint64) *chunk {
	return &chunk{cluster: t.snapshot.Cluster, index: t.snapshot.Index, bound: bound}
}

func (t *sender) chunkBytes() int { return cmp.Or(t.catalog.options.ChunkBytes, defaultChunkBytes) }

func (t *sender) exchange(c *chunk) (progress, error) {
	response, err := t.call(c.encode(), c.count)
	if err != nil {
		return progress{}, err
	}
	in := canon.NewReader(response)
	wanted := decodeProgress(in)
	return wanted, badTransfer(in.Done())
}

// sendRows sends the missing records before a cluster time, except those of copied generations.
func (t *sender) sendRows(before uint64) (err error) {
	rest := subset{t.catalog, func(g *generation) bool { return !t.copied[g] }}
	for c := t.chunkBefore(before); ; {
		if c.wanted, err = t.exchange(c); err != nil || c.wanted.complete() {
			return err
		}
		if err := c.fill(rest, t.snapshot.Extent, t.chunkBytes()); err != nil {
			return &inbox.ArchiveError{Err: err}
		}
	}
}

func (t *sender) sendGeneration(g *generation) error {
	for _, f := range g.seal.files() {
		switch status, err := t.sendFile(g, f); {
		case err != nil:
			return err
		case status == generationStored:
			t.copied[g] = true
			return nil
		case status != fileStored:
			return t.explainCorruption(g, f)
		}
	}
	return badTransfer(errors.New("the follower did not confirm a generation"))
}

// explainCorruption finds out whether this node's own copy is at fault.
func (t *sender) explainCorruption(g *generation, f sealedFile) error {
	if err := t.catalog.checkFiles(g, noPause); err != nil {
		return &inbox.ArchiveError{Err: err}
	}
	return fmt.Errorf("%w: %s", errFileCorrupt, t.catalog.disk.PathJoin(g.dir, f.name))
}

// sendFile starts with an empty chunk, to learn how much of the file the follower has.
func (t *sender) sendFile(g *generation, f sealedFile) (fileStatus, error) {
	c := fileChunk{cluster: t.snapshot.Cluster, content: g.seal.content, sealSum: g.seal.self.sum, file: f}
	for {
		records := uint64(len(c.data)) * g.size().Records / g.diskBytes.Load()
		response, err := t.call(c.append(make([]byte, 0, len(c.data)+512)), int(records))
		if err != nil {
			return 0, err
		}
		in := canon.NewReader(response)
		status := fileStatus(in.Byte())
		if c.offset = min(in.Uint(), f.size); in.Done() != nil || status != fileIncomplete {
			return status, badTransfer(in.Err())
		}
		if c.data, err = t.readChunk(g, f, c.offset); err != nil {
			return fileCorrupt, nil
		}
	}
}

func (t *sender) readChunk(g *generation, f sealedFile, offset uint64) ([]byte, error) {
	size := int(min(f.size-offset, uint64(t.chunkBytes())))
	t.data = slices.Grow(t.data[:0], size)[:size]
	return t.data, t.catalog.disk.withFile(t.catalog.disk.PathJoin(g.dir, f.name), func(file vfs.File) error {
		_, err := io.ReadFull(io.NewSectionReader(file, int64(offset), int64(size)), t.data)
		return err
	})
}
