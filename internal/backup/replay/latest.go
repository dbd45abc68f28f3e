package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/replica/archive"
)

// maxClockLead is how far the latest point may lie in the future. Without a limit, one entry from a
// wrong clock would keep an abandoned backup young.
const maxClockLead = 15 * time.Minute

// VerifyLatest restores the latest point as a restore would, and checks its age at the time of the
// listing. It then checks the older objects like Verify, but skips those that need another key.
func (c *Catalog) VerifyLatest(ctx context.Context, maxAge time.Duration, newArchive NewArchive) (*Verification, error) {
	return c.despitePruning(ctx, func(c *Catalog) (*Verification, error) {
		v := &Verification{skipsOtherKeys: true}
		latest, err := c.VerifyPoint(ctx, Target{}, newArchive)
		if errors.Is(err, archive.ErrFailed) { // this host's disk is no problem of the backup
			return nil, err
		} else if err == nil {
			v.Ends, err = []Verified{latest}, c.checkAge(latest.Point, maxAge)
		}
		if v.Latest = err; err != nil {
			v.Problems = []error{err}
			return v, context.Cause(ctx)
		}
		if v.Ends = nil; len(c.reader.keys) > 0 && !c.Bases[len(c.Bases)-1].Encrypted {
			c.reader.report("warning: the newest base is not encrypted; give every node --backup-recipient")
		}
		if err := v.verify(ctx, c, newArchive); err != nil {
			return nil, err
		}
		if !slices.Contains(v.Ends, latest) {
			v.Ends = append(v.Ends, latest)
		}
		return v, nil
	})
}

// VerifyPoint reads only what a restore of the target needs.
func (c *Catalog) VerifyPoint(ctx context.Context, t Target, newArchive NewArchive) (Verified, error) {
	plan, err := c.Plan(ctx, t)
	if err != nil {
		return Verified{}, err
	}
	s, reached, err := plan.Restore(ctx, newArchive)
	if err != nil {
		return Verified{}, err
	}
	return Describe(s, reached), nil
}

// checkAge dates the latest point by the last time at which it is known to have been the cluster's
// state. A cluster in which nothing can expire logs nothing while it is idle, but still takes bases.
func (c *Catalog) checkAge(latest Point, maxAge time.Duration) error {
	at := latest.Time
	if b := c.Bases[len(c.Bases)-1]; b.Index == latest.Index {
		at = b.Time
	}
	switch age := c.listed.Sub(at); {
	case age > maxAge:
		return fmt.Errorf("the latest point dates from %s and is %v old, but --max-age is %v; check 'kvclient status'. "+
			"An idle cluster may renew its backup only once a day", at.Format(TimeLayout), age.Round(time.Second), maxAge)
	case age < -maxClockLead:
		return fmt.Errorf("the latest point is dated %s, in the future, so its age is unknown; "+
			"correct the clock of this host or of the cluster", at.Format(TimeLayout))
	}
	return nil
}
