package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
)

// Verified describes a state that a replay has reached.
type Verified struct {
	Point
	Digest, Keys, Messages uint64
}

// Describe summarizes the state at a point.
func Describe(s *fsm.State, p Point) Verified {
	return Verified{p, s.Digest(), uint64(s.Keys()), s.Inbox().Stats().Records}
}

// Verification is the result of checking a whole history.
type Verification struct {
	// Ends holds the end of each range that could be replayed.
	Ends []Verified
	// Problems lists the corrupt objects, even those that others replace, and the unreachable
	// entries.
	Problems []error
	// Latest is the problem, if any, that VerifyLatest found with the latest point.
	Latest error

	skipsOtherKeys bool
	skipped        error // about the last object that needs another key
}

func (v *Verification) add(problem error) {
	if v.skipsOtherKeys && lacksKey(problem) {
		v.skipped = problem
	} else if !slices.ContainsFunc(v.Problems, func(known error) bool { return known.Error() == problem.Error() }) {
		v.Problems = append(v.Problems, problem)
	}
}

// Verify replays every range from its oldest base, and reads each later base and compares it with
// the replayed state. It returns an error only if it cannot continue.
func (c *Catalog) Verify(ctx context.Context, newArchive NewArchive) (*Verification, error) {
	return c.despitePruning(ctx, func(c *Catalog) (*Verification, error) {
		v := new(Verification)
		return v, v.verify(ctx, c, newArchive)
	})
}

// pruningRetries limits how often a verification starts again. Nodes normally prune once a day.
const pruningRetries = 2

// despitePruning repeats a verification that found problems while a node deleted expired objects.
// Pruning starts with the oldest base, so nothing was pruned if that base still exists.
func (c *Catalog) despitePruning(ctx context.Context, verify func(*Catalog) (*Verification, error)) (*Verification, error) {
	for retries := 0; ; retries++ {
		v, err := verify(c)
		if err != nil || len(v.Problems) == 0 || len(c.Bases) == 0 || retries == pruningRetries {
			return v, err
		}
		bases, err := c.history.Bases(ctx)
		if err != nil || len(bases) == 0 || bases[0].Name <= c.Bases[0].Name {
			return v, err
		}
		c.reader.report("a node has deleted expired objects; starting again")
		fresh, err := c.reader.readCatalog(ctx, c.Cluster)
		if err != nil {
			return nil, err
		}
		*c = *fresh
	}
}

func (v *Verification) verify(ctx context.Context, c *Catalog, newArchive NewArchive) error {
	v.Problems = slices.Clone(c.unreadable)
	for i, span := range c.Ranges {
		if i > 0 {
			v.checkHole(c, c.Ranges[i-1].To, span.From)
		}
		if err := v.verifyRange(ctx, &Plan{c, span, span.To.Index, noRevision}, newArchive); err != nil {
			return err
		}
	}
	if err := c.Broken(); err != nil {
		v.add(err)
	}
	if slices.ContainsFunc(v.Ends, func(end Verified) bool { return end.Index == c.Stored }) {
		v.dropEarlierPoints()
	}
	if key, ok := errors.AsType[*history.KeyError](v.skipped); ok {
		c.reader.warn(fmt.Errorf("some older points were not verified: %w", key))
	}
	return v.checkBaseFiles(ctx, c)
}

// dropEarlierPoints removes the advice to restore an earlier point, which would lose writes needlessly.
func (v *Verification) dropEarlierPoints() {
	for i, problem := range v.Problems {
		if e, ok := errors.AsType[*unreachableError](problem); ok {
			v.Problems[i] = e.cause
		}
	}
}

// logPatience is well above the time for which nodes hold back entries that contain no write.
const logPatience = 5 * time.Minute

// checkHole reports the points between two ranges, unless the log has simply not caught up with
// the newest bases yet.
func (v *Verification) checkHole(c *Catalog, end, next Point) {
	passed := (next.Index < c.Stored && c.end.Sub(next.Time) > logPatience) ||
		(len(c.segments) > 0 && c.segments[len(c.segments)-1].First > end.Index)
	if passed && next.Index > end.Index+1 {
		v.add(fmt.Errorf("entry %d is missing, so no point between %v and %v is restorable", end.Index+1, end, next))
	}
}

// checkBaseFiles reports the manifests whose backup files are gone. Nodes write a manifest last and
// delete it first, so they never leave one behind.
func (v *Verification) checkBaseFiles(ctx context.Context, c *Catalog) error {
	previous := ""
	for o, err := range c.reader.store.List(ctx, c.history.Prefix()+"base/", "") {
		if err != nil {
			return err
		}
		if stem, ok := strings.CutSuffix(o.Name, ".manifest"); ok && !strings.HasPrefix(previous, stem+".backup") {
			v.add(fmt.Errorf("the backup file of %s is missing; put back a copy, or delete the manifest", o.Name))
		}
		previous = o.Name
	}
	return nil
}

// verifyRange continues from the next base when a replay fails.
func (v *Verification) verifyRange(ctx context.Context, p *Plan, newArchive NewArchive) error {
	var replayed uint64 // the replay has covered the bases up to this index
	var ended bool
	for _, b := range p.bases() {
		var err error
		if ended || b.Index < replayed {
			err = p.catalog.inspect(ctx, b)
		} else {
			var r *run
			if r, err = p.start(ctx, b, newArchive, v.add); err == nil {
				err = r.replay(ctx, b)
				if replayed, ended = r.applied.Index, err == nil; ended {
					v.Ends = append(v.Ends, Describe(r.result, r.reached))
				}
			}
		}
		switch {
		case err == nil:
		case ctx.Err() != nil || (lacksKey(err) && !v.skipsOtherKeys):
			return err
		case unusable(err) || errors.As(err, new(*logError)) || errors.As(err, new(*digestError)):
			v.add(err)
		default:
			return err
		}
	}
	return nil
}

// inspect checks a base against its manifest without building an archive.
func (c *Catalog) inspect(ctx context.Context, b Base) error {
	if len(b.Manifest.Parts) > 0 {
		s, err := c.readState(ctx, b, backup.ReadParted)
		if err != nil {
			return err
		}
		return c.readParts(ctx, b, s.Inbox().Extent(), nil)
	}
	return c.readBase(ctx, b, func(file io.Reader) (uint64, error) {
		contents, h, err := backup.Inspect(file)
		if err != nil {
			return 0, err
		}
		if contents == nil || h.Cluster != b.Manifest.Cluster || h.Index != b.Index {
			return 0, &backup.InvalidError{Reason: fmt.Sprintf("it holds index %d of cluster %s", h.Index, h.Cluster)}
		}
		return contents.Digest, nil
	})
}
