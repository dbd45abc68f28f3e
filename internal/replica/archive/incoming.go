package archive

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

const (
	partialFile = "partial"
	// abandonedAfter is how long an incomplete generation waits for its transfer to resume.
	abandonedAfter = time.Hour
)

// incoming is the generation that a follower is receiving. A file gets its name only once it is
// verified and durable, so a restart repeats at most one file.
type incoming struct {
	mu     sync.Mutex
	active time.Time

	partial vfs.File // nil between files
	path    string   // the name that the partial file will get
	written uint64
	sum     xxhash.Digest
}

func (in *incoming) abandonFile() {
	if in.partial != nil {
		_ = in.partial.Close() // its content is discarded
	}
	in.partial, in.path = nil, ""
}

// discardIncoming deletes an incomplete generation that has not grown for the given time.
func (s *pebbleStore) discardIncoming(idle time.Duration) {
	s.incoming.mu.Lock()
	defer s.incoming.mu.Unlock()
	if time.Since(s.incoming.active) >= idle {
		s.incoming.abandonFile()
		_ = s.fs.RemoveAll(s.path(incomingDir)) // the next call tries again
	}
}

func (s *pebbleStore) receiveQuota(own State, request []byte) error {
	cluster, quota, err := decodeQuota(request)
	if err = s.checkRequest(own, cluster, err); err == nil {
		s.UseGenerations(quota)
	}
	return err
}

// receiveFile leaves the store usable after an error, because the files are not part of it yet.
func (s *pebbleStore) receiveFile(own State, request []byte) (response []byte, records int, err error) {
	c, err := decodeFileChunk(request)
	if err = s.checkRequest(own, c.cluster, err); err != nil {
		return nil, 0, err
	}
	if slices.ContainsFunc(s.list(), func(g *generation) bool { return g.seal != nil && g.seal.content == c.content }) {
		return []byte{byte(generationStored), 0}, 0, nil
	}
	in, dir := &s.incoming, s.fs.PathJoin(s.path(incomingDir), strconv.FormatUint(c.sealSum, 16))
	in.mu.Lock()
	defer in.mu.Unlock()
	in.active = time.Now()
	var status fileStatus
	err = s.whileOpen(func() (err error) {
		if status, err = s.storeChunk(dir, &c); err != nil || status == fileCorrupt {
			in.abandonFile()
		}
		return err
	})
	if err == nil && status == fileStored && c.file.name == sealFile {
		status = generationStored
		records, err = s.adopt(dir, &c)
	}
	return canon.AppendUint([]byte{byte(status)}, in.written), records, err
}

func (s *pebbleStore) storeChunk(dir string, c *fileChunk) (fileStatus, error) {
	in, path := &s.incoming, s.fs.PathJoin(dir, c.file.name)
	if in.path != path {
		if found, err := s.describeFile(dir, c.file.name, noPause); err == nil && found == c.file {
			return fileStored, nil
		}
		if err := s.startFile(dir, path); err != nil {
			return 0, err
		}
	}
	if s.freeBytes() < c.file.size-in.written+s.options.LogReserveBytes+databaseBytes {
		return 0, fmt.Errorf("cannot store archived messages in %s: %w", s.parent, errNoSpace)
	}
	if c.offset != in.written {
		return fileIncomplete, nil
	}
	_, _ = in.sum.Write(c.data) // writing to a hash never fails
	if _, err := in.partial.Write(c.data); err != nil {
		return 0, err
	}
	switch in.written += uint64(len(c.data)); {
	case in.written < c.file.size:
		return fileIncomplete, nil
	case in.sum.Sum64() != c.file.sum:
		return fileCorrupt, nil
	}
	defer faultpoint.Hit(faultpoint.DuringTransfer)
	complete := in.partial
	in.partial, in.path = nil, ""
	return fileStored, s.finishFile(complete, s.fs.PathJoin(dir, partialFile), path)
}

// startFile also deletes the files of any other generation.
func (s *pebbleStore) startFile(dir, path string) (err error) {
	in := &s.incoming
	in.abandonFile()
	if _, err := s.fs.Stat(dir); err != nil {
		if err := errors.Join(s.makeDir(s.path(incomingDir)), s.makeDir(dir)); err != nil {
			return err
		}
	}
	in.partial, err = s.createFile(s.fs.PathJoin(dir, partialFile))
	in.path, in.written = path, 0
	in.sum.Reset()
	return err
}

// adopt adds a complete generation to the catalog. That need not wait for the snapshot, because it
// only adds committed rows.
func (s *pebbleStore) adopt(dir string, c *fileChunk) (records int, err error) {
	g := s.newGeneration(s.lastNumber.Add(1), status{stage: stageReceived, identity: c.sealSum})
	err = s.whileOpen(func() error {
		if err := errors.Join(s.fs.Rename(dir, g.dir), s.syncDir(s.path(incomingDir)), s.syncDir(s.parent)); err != nil {
			return err
		}
		_, err := s.openGeneration(g)
		return err
	})
	if err != nil {
		s.release(g)
		return 0, fmt.Errorf("%w: %v", errFileCorrupt, err)
	}
	if err := s.replaceGenerations(nil, g, func(m *metadata) { m.cluster = c.cluster }); err != nil {
		return 0, err
	}
	s.options.Log.Info("archive generation received", "generation", g.number, "records", g.size().Records,
		"bytes", g.diskBytes.Load())
	return int(g.size().Records), nil
}
