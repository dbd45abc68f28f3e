package shipping

import (
	"context"
	"errors"
	"path"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
)

const (
	// surveyInterval is how often a node lists the notes, the bases and the recent segments.
	surveyInterval = 15 * time.Second
	// maxSurveyAge is how long the state of the backup may rest on one survey.
	maxSurveyAge = time.Minute
	// recentSurveys is how many surveys list a segment. A copy of the cluster may be behind, and
	// writes until its own next survey, so the end of the log is not enough.
	recentSurveys = 4
	// pageSegments is the number of names in one response of S3. For each such page, a node waits
	// pageInterval until it lists the whole chain again, so the cost does not grow with the chain.
	pageSegments          = 1000
	pageInterval          = 10 * time.Second
	maxFullSurveyInterval = 14 * time.Minute
)

// surveyor observes the store. The state of the backup rests on its last survey.
type surveyor struct {
	*Shipper
	replica *replica.Replica
	history *history.History

	busy      chan struct{} // a lock for the fields below, which a context can stop waiting for
	lister    lister
	reaches   []uint64 // how far the chain reached in the recent surveys, oldest first
	nextFull  time.Time
	sweepFrom uint64
	swept     time.Time
}

func newSurveyor(s *Shipper, r *replica.Replica, h *history.History) *surveyor {
	return &surveyor{Shipper: s, replica: r, history: h, busy: make(chan struct{}, 1),
		lister: lister{history: h, judge: newJudge(r)}}
}

func (s *surveyor) run(ctx context.Context) {
	for full, failures := true, 0; ctx.Err() == nil; {
		began := time.Now()
		err := s.survey(ctx, full)
		pause, k := s.surveyEvery(), s.knowledge()
		switch {
		case errors.Is(err, errBehindStore):
			s.awaitLeader(ctx)
			pause = min(pause, retryDelay.Delay(failures))
		case err != nil:
			pause = min(pause, retryDelay.Delay(failures))
		case k.conflict == nil && !k.chain.complete(): // a base is about to appear
			pause = min(pause, max(turnDelay, 10*time.Since(began)))
		}
		if failures++; err == nil {
			full, failures = false, 0
		}
		select {
		case <-time.After(pause):
		case <-s.chainChanged:
			full = true
		case <-ctx.Done():
		}
	}
}

// awaitLeader spares the store the listings that this node could not judge.
func (s *surveyor) awaitLeader(ctx context.Context) {
	for ok := true; ok; ok = sleep(ctx, pollInterval) {
		if _, err := s.lister.judge.catchUp(ctx); err == nil {
			return
		}
	}
}

// survey updates the shipper's knowledge of the store. A conflict is a result, not an error.
func (s *surveyor) survey(ctx context.Context, full bool) error {
	select {
	case s.busy <- struct{}{}:
		defer func() { <-s.busy }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	err := s.observe(ctx, full)
	if c, ok := errors.AsType[*conflictError](err); ok {
		s.raise(c)
		err = nil
	}
	reported := err
	if errors.Is(err, errBehindStore) || ctx.Err() != nil {
		reported = nil
	} else if err != nil {
		s.failed("cannot check the continuous backup; will retry", err)
	}
	s.update(func(k *knowledge) { k.surveyErr = reported })
	return err
}

func (s *surveyor) observe(ctx context.Context, full bool) error {
	before := s.knowledge()
	if c := before.conflict; c != nil {
		if stands, err := c.stands(ctx, s.history); err != nil {
			return err
		} else if stands { // The other cluster may see nothing of this one but the note.
			return s.history.PutNote(ctx, history.Note{Kind: history.Disputed, Object: c.objects[0]})
		}
		full, s.reaches = true, []uint64{c.first - 1}
	}
	notes, err := s.listNotes(ctx)
	if err != nil {
		return err
	}
	found, err := s.listChain(ctx, &before, full)
	if err == nil {
		err = s.sweep(ctx, found.base.Index)
	}
	if err == nil {
		err = s.applyNotes(&found, notes)
	}
	if err != nil {
		return err
	}
	s.publish(&before, found)
	return s.noteMixedKeys(ctx, s.history, s.knowledge().lastUploaded)
}

func (s *surveyor) listNotes(ctx context.Context) ([]history.Note, error) {
	ctx, stall := withStallTimer(ctx, listTimeout)
	defer stall.Close()
	notes, obsolete, err := s.history.Notes(ctx)
	if len(obsolete) > 0 {
		_ = s.config.Store.Delete(ctx, obsolete...) // they have no effect
	}
	return notes, err
}

// listChain lists the bases, and either the whole chain or its recent part.
func (s *surveyor) listChain(ctx context.Context, before *knowledge, full bool) (chain, error) {
	if err := s.lister.listBases(ctx); err != nil {
		return chain{}, err
	}
	old := &before.chain
	c := chainFrom(s.lister.bases)
	c.required = max(old.required, old.log.last.Last, before.unshippable, before.lastUploaded)
	c.requiredBase = max(c.requiredBase, old.requiredBase)
	from := slices.Min(append([]uint64{c.base.Index, firstOnDisk(s.replica)}, s.reaches...))
	s.lister.judge.forgetBefore(min(firstOnDisk(s.replica), old.log.reach))
	if full = full || c.base.Name != old.base.Name || !time.Now().Before(s.nextFull) || len(s.reaches) == 0; !full {
		from = slices.Min(s.reaches)
		c.log.reach, c.plaintext, c.ciphertext = max(c.log.reach, from), old.plaintext, old.ciphertext
	}
	listed := 0
	for o, err := range s.lister.consistent(ctx, from) {
		if err != nil {
			return c, err
		}
		c.add(o)
		listed++
	}
	if full {
		s.nextFull = time.Now().Add(min(maxFullSurveyInterval, time.Duration(listed/pageSegments)*pageInterval))
	}
	s.reaches = append(s.reaches[max(0, len(s.reaches)+1-recentSurveys):], c.log.reach)
	return c, nil
}

// sweep looks for another history in the next page of the segments before the chain.
func (s *surveyor) sweep(ctx context.Context, end uint64) error {
	if time.Since(s.swept) < 3*s.surveyEvery() {
		return nil
	}
	listed, next := 0, uint64(0)
	for o, err := range s.lister.consistent(ctx, s.sweepFrom) {
		if err != nil {
			return err
		}
		if o.Last > end {
			break
		}
		if listed++; listed >= pageSegments && o.Last > s.sweepFrom {
			next = o.Last
			break
		}
	}
	s.sweepFrom, s.swept = next, time.Now()
	return nil
}

// applyNotes adds the notes to a chain. Once an object is disputed, a node needs proof that the
// history is its own: it may have written the note itself, before a restart and a compaction.
func (s *surveyor) applyNotes(c *chain, notes []history.Note) error {
	c.mixedKeys = slices.Contains(notes, history.Note{Kind: history.MixedKeys, Object: c.base.Name})
	for _, n := range notes {
		if n.Kind != history.Disputed {
			continue
		}
		first := s.history.FirstIndex(n.Object)
		switch c.contested = true; {
		case c.proven >= first:
		case s.replica.Leads() != nil: // a new member has no old entries either
			return errBehindStore
		default:
			return &conflictError{[]string{n.Object, s.history.NoteName(n)}, first,
				path.Base(n.Object) + " is disputed, and this node no longer has the log entries to check it"}
		}
	}
	return nil
}

func (s *surveyor) publish(before *knowledge, found chain) {
	location := s.config.Store.String()
	if found.base.Name != before.chain.base.Name && found.base.Encrypted && len(s.config.Recipients) == 0 {
		s.config.Log.Warn("the newest base is encrypted, but this node uploads unencrypted data; set --backup-recipient",
			"location", location)
	}
	if found.hasBase() && found.broken() && (before.chain.complete() || !before.chain.hasBase()) {
		s.config.Log.Error("ALARM: the continuous backup has a gap; later writes cannot be restored until a new base completes",
			"location", location, "last_restorable_index", found.log.reach)
	}
	s.update(func(k *knowledge) {
		if k.conflict == before.conflict { // otherwise the log shipper has found one meanwhile
			if found.base.Name != k.chain.base.Name && !k.surveyed.IsZero() {
				k.baseAbsent = s.config.Now().Round(0).Add(-time.Since(k.surveyed))
			}
			k.chain, k.surveyed, k.conflict, k.verified = found, time.Now(), nil, true
		}
	})
}
