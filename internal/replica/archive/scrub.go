package archive

import (
	"errors"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// scrubStep is the number of rows or index entries that a scrub reads between calls to its pace
// function.
const scrubStep = 10_000

func noPause(int) error { return nil }

func (s *pebbleStore) Scrub(live inbox.Extent, pace func(records int) error) error {
	if err := s.checkTotals(live, pace); err != nil {
		return err
	}
	return s.scrubGenerations(live, pace)
}

func (s *pebbleStore) QuickScrub(live inbox.Extent, pace func(records int) error) error {
	var verified uint64
	for _, g := range s.catalog.list() {
		if g.stage() == stageSealed {
			verified += g.diskBytes.Load()
		}
	}
	if verified <= s.DiskBytes()/2 || live.Len() <= maxOpen.Records { // the totals then cost little more
		return s.Scrub(live, pace)
	}
	return s.scrubGenerations(live, pace)
}

func (s *pebbleStore) checkTotals(live inbox.Extent, pace func(records int) error) error {
	var err, stopped error
	done := s.options.reportProgress("verifying the archive's totals", live.Len())
	visited := 0
	live.Queues(inbox.Queue{}, func(q inbox.Queue) bool {
		err = live.Verify(s, q, func(*inbox.Record) bool {
			if visited++; visited%scrubStep == 0 {
				done.Add(scrubStep)
				stopped = pace(scrubStep)
			}
			return stopped == nil
		})
		return err == nil && stopped == nil
	})
	return errors.Join(err, stopped)
}

// scrubGenerations skips generations that are replaced meanwhile, because building verifies too.
func (s *pebbleStore) scrubGenerations(live inbox.Extent, pace func(records int) error) error {
	list := s.catalog.list()
	done := s.options.reportProgress("verifying the archive's generations", uint64(len(list)))
	step := func(int) error {
		done.Add(0)
		return pace(0)
	}
	for _, g := range list {
		if err := s.catalog.whileHeld(g, func() error { return s.scrubGeneration(g, live, step) }); err != nil {
			return err
		}
		done.Add(1)
	}
	return nil
}

func (s *pebbleStore) scrubGeneration(g *generation, live inbox.Extent, pace func(int) error) error {
	if g.seal == nil {
		return (&verifier{catalog: s.catalog, g: g, oldest: live, before: s.storedBound(live), pace: pace}).run()
	}
	if err := s.catalog.checkFiles(g, pace); err != nil || g.stage() == stageSealed {
		return err
	}
	if err := s.catalog.verifySealed(g, pace); err != nil {
		return err
	}
	return s.catalog.change(func() error { // the next write of the catalog stores the stage
		g.update(func(st *status) { st.stage = stageSealed })
		return nil
	})
}

// storedBound returns the cluster time from which an extent's records may be in the buffer.
func (s *pebbleStore) storedBound(live inbox.Extent) uint64 {
	if b := s.bufferBelow(live.Bound()); b != nil {
		return b.from
	}
	return live.Bound()
}
