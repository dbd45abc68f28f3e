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

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

const (
	partialFile = "partial"
	// abandonedAfter is how long an incomplete generation waits for its transfer to resume.
	abandonedAfter = time.Hour
)

// receiver is the follower's side of all transfers.
type receiver struct {
	options *Options
	disk    *disk
	health  *health
	catalog *catalog
	flush   func(inbox.Extent) error

	incoming incoming
}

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
func (r *receiver) discardIncoming(idle time.Duration) {
	r.incoming.mu.Lock()
	defer r.incoming.mu.Unlock()
	if time.Since(r.incoming.active) >= idle {
		r.incoming.abandonFile()
		_ = r.disk.RemoveAll(r.disk.path(incomingDir)) // the next call tries again
	}
}

// checkRequest rejects a request that could not be decoded, or that is from another cluster.
func (r *receiver) checkRequest(own State, cluster [16]byte, err error) error {
	if err == nil && (r.catalog.metadata.Load().belongsToAnother(cluster) ||
		(own.Cluster != [16]byte{} && own.Cluster != cluster)) {
		err = fmt.Errorf("this node has data from a cluster other than %x", cluster)
	}
	return badTransfer(err)
}

func (r *receiver) receiveRows(own State, request []byte) (response []byte, stored int, err error) {
	// The stored progress will claim that the node has its own state's records.
	if err := r.flush(own.Extent); err != nil {
		return nil, 0, err
	}
	c, records, err := decodeChunk(request)
	if err = r.checkRequest(own, c.cluster, err); err != nil {
		return nil, 0, err
	}
	if c.index < own.Index { // a snapshot that is older than the node's state is never installed
		return progress{}.append(nil), 0, nil
	}
	p := r.catalog.metadata.Load().transfer.plan(own, c.index, c.bound)
	if p.complete() || p != c.wanted {
		return p.append(nil), 0, nil
	}
	p = p.after(records, c.last)
	err = r.catalog.write(func(w *writer) error {
		w.cluster, w.transfer, w.bound = c.cluster, p, max(w.bound, p.from)
		return w.add(encodeRows(records))
	})
	if err != nil {
		return nil, 0, err
	}
	faultpoint.Hit(faultpoint.DuringTransfer)
	return p.plan(own, c.index, c.bound).append(nil), len(records), nil
}

func (r *receiver) receiveQuota(own State, request []byte) error {
	cluster, quota, err := decodeQuota(request)
	if err = r.checkRequest(own, cluster, err); err == nil {
		r.catalog.quota.Store(&quota)
	}
	return err
}

// receiveFile leaves the store usable after an error, because the files are not part of it yet.
func (r *receiver) receiveFile(own State, request []byte) (response []byte, records int, err error) {
	c, err := decodeFileChunk(request)
	if err = r.checkRequest(own, c.cluster, err); err != nil {
		return nil, 0, err
	}
	sameContent := func(g *generation) bool { return g.seal != nil && g.seal.content == c.content }
	if slices.ContainsFunc(r.catalog.list(), sameContent) {
		return []byte{byte(generationStored), 0}, 0, nil
	}
	in, dir := &r.incoming, r.disk.PathJoin(r.disk.path(incomingDir), strconv.FormatUint(c.sealSum, 16))
	in.mu.Lock()
	defer in.mu.Unlock()
	in.active = time.Now()
	var status fileStatus
	err = r.health.whileOpen(func() (err error) {
		if status, err = r.storeChunk(dir, &c); err != nil || status == fileCorrupt {
			in.abandonFile()
		}
		return err
	})
	if err == nil && status == fileStored && c.file.name == sealFile {
		status = generationStored
		records, err = r.adopt(dir, &c)
	}
	return canon.AppendUint([]byte{byte(status)}, in.written), records, err
}

func (r *receiver) storeChunk(dir string, c *fileChunk) (fileStatus, error) {
	in, path := &r.incoming, r.disk.PathJoin(dir, c.file.name)
	if in.path != path {
		if found, err := r.disk.describeFile(dir, c.file.name, noPause); err == nil && found == c.file {
			return fileStored, nil
		}
		if err := r.startFile(dir, path); err != nil {
			return 0, err
		}
	}
	if r.disk.freeBytes() < c.file.size-in.written+r.options.LogReserveBytes+databaseBytes {
		return 0, fmt.Errorf("cannot store archived messages in %s: %w", r.disk.parent, errNoSpace)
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
	return fileStored, r.disk.finishFile(complete, r.disk.PathJoin(dir, partialFile), path)
}

// startFile also deletes the files of any other generation.
func (r *receiver) startFile(dir, path string) (err error) {
	in := &r.incoming
	in.abandonFile()
	if _, err := r.disk.Stat(dir); err != nil {
		if err := errors.Join(r.disk.makeDir(r.disk.path(incomingDir)), r.disk.makeDir(dir)); err != nil {
			return err
		}
	}
	in.partial, err = r.disk.createFile(r.disk.PathJoin(dir, partialFile))
	in.path, in.written = path, 0
	in.sum.Reset()
	return err
}

// adopt adds a complete generation to the catalog. That need not wait for the snapshot, because it
// only adds committed rows.
func (r *receiver) adopt(dir string, c *fileChunk) (records int, err error) {
	g := r.catalog.newGeneration(r.catalog.lastNumber.Add(1), status{stage: stageReceived, identity: c.sealSum})
	err = r.health.whileOpen(func() error {
		d := r.disk
		if err := errors.Join(d.Rename(dir, g.dir), d.syncDir(d.path(incomingDir)), d.syncDir(d.parent)); err != nil {
			return err
		}
		_, err := r.catalog.openGeneration(g)
		return err
	})
	if err != nil {
		r.catalog.release(g)
		return 0, fmt.Errorf("%w: %v", errFileCorrupt, err)
	}
	if err := r.catalog.replaceGenerations(nil, g, func(m *metadata) { m.cluster = c.cluster }); err != nil {
		return 0, err
	}
	r.options.Log.Info("archive generation received", "generation", g.number, "records", g.size().Records,
		"bytes", g.diskBytes.Load())
	return int(g.size().Records), nil
}
