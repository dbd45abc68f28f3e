package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// batchRecords is the number of finished messages in memory at which they move to the archive.
// Tests lower it.
var batchRecords uint64 = archive.BatchRecords

// machine is a state and its archive. Unlike a node's, it archives between two entries, so it needs
// no lock and cannot fall behind.
type machine struct {
	state      *fsm.State
	archive    archive.Store
	maintained time.Time
}

func archiveState(s *fsm.State) archive.State {
	return archive.State{Cluster: s.ClusterID(), Index: s.Index(), Extent: s.Inbox().Extent()}
}

// ImportFile reads a backup file into an empty archive, and returns its state.
func ImportFile(file io.Reader, into archive.Store) (*fsm.State, backup.Header, error) {
	importer := archive.NewImporter(into)
	defer importer.Close()
	s, h, err := backup.Import(file, func(s *fsm.State) { archive.AllowGenerations(into, s) }, importer.Add)
	if err != nil {
		return nil, h, err
	}
	return s, h, importer.Finish(archiveState(s))
}

// load reads a base into the empty archive.
func (m *machine) load(ctx context.Context, c *Catalog, b Base) (err error) {
	if len(b.Manifest.Parts) > 0 {
		err = m.loadParted(ctx, c, b)
	} else {
		m.state, err = c.readState(ctx, b, func(file io.Reader) (*fsm.State, backup.Header, error) {
			return ImportFile(file, m.archive)
		})
	}
	if err != nil {
		return err
	}
	m.state.UseArchive(m.archive)
	return m.archive.Compact(ctx)
}

func (m *machine) loadParted(ctx context.Context, c *Catalog, b Base) (err error) {
	if m.state, err = c.readState(ctx, b, backup.ReadParted); err != nil {
		return err
	}
	archive.AllowGenerations(m.archive, m.state)
	if err := c.readParts(ctx, b, m.state.Inbox().Extent(), m.archive); err != nil {
		return err
	}
	return archive.NewImporter(m.archive).Finish(archiveState(m.state))
}

// readState returns the state in a base's backup file.
func (c *Catalog) readState(ctx context.Context, b Base,
	decode func(io.Reader) (*fsm.State, backup.Header, error)) (s *fsm.State, err error) {
	err = c.readBase(ctx, b, func(file io.Reader) (_ uint64, err error) {
		if s, _, err = decode(file); err != nil {
			return 0, err
		}
		if s.ClusterID() != c.Cluster || s.Index() != b.Index {
			return 0, &backup.InvalidError{Reason: fmt.Sprintf("it holds index %d of cluster %x", s.Index(), s.ClusterID())}
		}
		return s.Digest(), nil
	})
	return s, err
}

// readBase passes a base's backup file to decode, which returns the digest of the state in it.
func (c *Catalog) readBase(ctx context.Context, b Base, decode func(io.Reader) (uint64, error)) error {
	if level := b.Manifest.FeatureLevel; level > fsm.FeatureLevel {
		return unknownLevel(b.Name, level)
	}
	read := progress.NewCounter(func(n uint64) {
		c.reader.report("reading the base at index %d: %d of %d MiB", b.Index, n>>20, b.Size>>20)
	})
	return c.history.ReadBase(ctx, b.Base, b.Manifest, c.reader.keys, func(file io.Reader) error {
		digest, err := decode(io.TeeReader(file, read))
		if invalid, ok := errors.AsType[*backup.InvalidError](err); ok {
			return &history.CorruptError{Name: b.Name, Reason: invalid.Reason}
		} else if err == nil && digest != b.Manifest.Digest {
			return &history.CorruptError{Name: b.Name, Reason: "its digest differs from the manifest's"}
		}
		return err
	})
}

func unknownLevel(what string, level uint64) error {
	return fmt.Errorf("%s has feature level %d, but this version supports up to %d; use a newer version",
		what, level, fsm.FeatureLevel)
}

// prepare sizes the archive's cache, and warms it if lookups have been waiting for the disk.
func (m *machine) prepare(entries []raft.Log) {
	live := m.state.Inbox().Extent()
	if time.Since(m.maintained) >= time.Second {
		m.archive.Maintain(live.Len())
		m.maintained = time.Now()
	}
	if !m.archive.Cold() {
		return
	}
	var keys []inbox.Key
	for i := range entries {
		if entries[i].Type == raft.LogCommand {
			keys = append(keys, fsm.MessageKeys(entries[i].Data)...)
		}
	}
	m.archive.Prefetch(keys, live)
}

// holdsBatches reports whether the finished messages in memory fill the given number of batches.
func (m *machine) holdsBatches(n uint64) bool {
	records, bytes := m.state.Inbox().Unarchived()
	return m.state.ArchivableBytes() > 0 && (records >= n*batchRecords || bytes >= n*archive.BatchBytes)
}

// archiveIfDue moves finished messages to the archive, and deletes the expired ones from it.
// Earlier copies of the state cannot be used afterwards.
func (m *machine) archiveIfDue(ctx context.Context) error {
	if !m.holdsBatches(1) {
		return nil
	}
	archive.AllowGenerations(m.archive, m.state)
	for rest := m.state.Archivable(); len(rest) > 0 && ctx.Err() == nil; {
		var batch []*inbox.Record
		batch, rest = inbox.SplitBatch(rest, 2*archive.BatchRecords, 2*archive.BatchBytes)
		if err := m.archive.Add(m.state.ClusterID(), batch, inbox.BoundAfter(batch)); err != nil {
			return err
		}
		m.state.MarkArchived(batch)
		clear(batch)
	}
	if err := m.archive.Clean(ctx, archiveState(m.state)); err != nil {
		return err
	}
	return m.archive.Compact(ctx)
}
