package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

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
}

func (v *Verification) add(problem error) {
	if !slices.ContainsFunc(v.Problems, func(known error) bool { return known.Error() == problem.Error() }) {
		v.Problems = append(v.Problems, problem)
	}
}

// Verify replays every range from its oldest base, and reads each later base and compares it with
// the replayed state. It returns an error only if it cannot continue.
func (c *Catalog) Verify(ctx context.Context, newArchive NewArchive) (*Verification, error) {
	v := &Verification{Problems: slices.Clone(c.unreadable)}
	for _, span := range c.Ranges {
		if err := v.verifyRange(ctx, &Plan{c, span, span.To.Index, noRevision}, newArchive); err != nil {
			return nil, err
		}
	}
	if err := c.Broken(); err != nil {
		v.add(err)
	}
	return v, nil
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
		case ctx.Err() != nil || errors.As(err, new(*history.KeyError)):
			return err
		case unusable(err) || errors.As(err, new(*logError)) || errors.As(err, new(*digestError)):
			v.add(err)
		default:
			return err
		}
	}
	return nil
}

// inspect checks a base against its manifest without loading it.
func (c *Catalog) inspect(ctx context.Context, b Base) error {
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
