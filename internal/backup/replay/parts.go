package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/parts"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

const (
	// maxParallelParts bounds the memory of a restore on a machine with many CPUs.
	maxParallelParts = 8
	progressStep     = 1024 // messages
)

// partUse identifies what a base needs from a part. Reading it for the same use has the same outcome.
type partUse struct {
	name    string
	live    history.Totals
	cursors uint64
}

func useOf(p history.Part) partUse { return partUse{p.Name, p.Live, p.Cursors} }

// listParts counts the stored parts, and removes the bases that lack one from the catalog.
func (c *Catalog) listParts(ctx context.Context) error {
	listing, err := c.history.Parts(ctx)
	if err != nil {
		return err
	}
	for name, p := range listing {
		c.count(0, p.Size, history.Part{Name: name}.Encrypted())
	}
	var complete []Base
	for _, b := range c.Bases {
		if missing := listing.Require(b.Manifest.Parts...); missing == nil {
			complete = append(complete, b)
		} else if exists, err := c.history.Exists(ctx, b.ManifestName()); err != nil {
			return err
		} else if exists { // otherwise a node has just pruned it
			missing = fmt.Errorf("the base at index %d is unusable: %w", b.Index, missing)
			c.unreadable = append(c.unreadable, missing)
			c.reader.warn(missing)
		}
	}
	c.Bases = complete
	return nil
}

// partReader reads the parts of one base in parallel.
type partReader struct {
	*Catalog
	extent inbox.Extent
	into   archive.Store // nil if the parts are only checked

	mu       sync.Mutex // guards the fields below, and Catalog.partOutcomes
	tally    *inbox.Tally
	progress *progress.Counter
}

// readParts loads a base's parts into an archive, and verifies them against the base's extent.
// Without an archive, it skips the parts that it has verified for another base.
func (c *Catalog) readParts(ctx context.Context, b Base, extent inbox.Extent, into archive.Store) error {
	if !parts.AddUp(b.Manifest.Parts, extent) {
		return &history.CorruptError{Name: b.ManifestName(), Reason: "its parts do not add up to the base's archived messages"}
	}
	var unread []history.Part
	var messages uint64
	for _, p := range b.Manifest.Parts {
		if err, known := c.partOutcomes[useOf(p)]; err != nil {
			return err
		} else if !known || into != nil {
			unread, messages = append(unread, p), messages+p.Live.Records
		}
	}
	r := &partReader{Catalog: c, extent: extent, into: into, tally: inbox.NewTally(extent)}
	r.progress = progress.NewCounter(func(n uint64) {
		c.reader.report("reading the parts of the base at index %d: %d of %d messages", b.Index, n, messages)
	})
	group, reading := errgroup.WithContext(ctx)
	group.SetLimit(min(runtime.GOMAXPROCS(0), maxParallelParts))
	for _, p := range unread {
		group.Go(func() error { return r.load(reading, p) })
	}
	if err := group.Wait(); err != nil || len(unread) < len(b.Manifest.Parts) {
		return err
	}
	if err := r.tally.Check(); err != nil {
		return &history.CorruptError{Name: b.Name, Reason: err.Error()}
	}
	return nil
}

func (r *partReader) load(ctx context.Context, p history.Part) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if r.into == nil {
		return r.read(ctx, p, func(*inbox.Record) error { return nil })
	}
	importer := archive.NewImporter(r.into)
	defer importer.Close()
	if err := r.read(ctx, p, importer.Add); err != nil {
		return err
	}
	return importer.Flush()
}

func (r *partReader) read(ctx context.Context, p history.Part, add func(*inbox.Record) error) error {
	tally, count := inbox.NewTally(r.extent), 0
	err := r.history.ReadPart(ctx, p, r.reader.keys, func(content io.Reader) error {
		return parts.Decode(content, p, tally, func(record *inbox.Record) error {
			if count++; count%progressStep == 0 {
				r.mu.Lock()
				r.progress.Add(progressStep)
				r.mu.Unlock()
			}
			return add(record)
		})
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tally.Merge(tally)
	// After a cancellation, the error may be that of another part.
	if err == nil || (ctx.Err() == nil && errors.As(err, new(*history.CorruptError))) {
		r.partOutcomes[useOf(p)] = err
	}
	return err
}
