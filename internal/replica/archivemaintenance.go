package replica

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

const (
	maintenanceInterval = time.Second
	// cleanupBytesPerRecord determines when expired records trigger a snapshot: their total size
	// must reach this value multiplied by the archiving threshold. Without that snapshot, an idle
	// node would keep the expired records on disk for hours.
	cleanupBytesPerRecord = 512

	// The first scrub (a verification of the archive) runs early, so that even a node that
	// restarts daily gets scrubbed.
	firstScrubAfter = time.Hour
	scrubInterval   = 24 * time.Hour
	// scrubAfterTransfer delays the scrub after an archive transfer, so that the node can catch up
	// with the log first.
	scrubAfterTransfer = time.Minute
	// scrubsPerFullScrub determines how often a large archive's records are read, and not only its
	// checksums. The scrub after a transfer always reads them.
	scrubsPerFullScrub = 30
	// scrubRestFactor limits a scrub to 10% of a CPU.
	scrubRestFactor = 9
	// A scrub restarts or speeds up once it keeps 1/scrubGarbageShare of the inbox from cleanup.
	scrubGarbageShare = 5
)

// Run archives finished messages, deletes obsolete rows and verifies the archive until ctx is
// cancelled.
func (a *archiver) Run(ctx context.Context) {
	a.allowGenerations()
	var wg sync.WaitGroup
	wg.Go(func() { a.archiveWhenDue(ctx) })
	wg.Go(func() { every(ctx, maintenanceInterval, a.maintain) })
	wg.Go(func() { every(ctx, maintenanceInterval, a.cleanUpAndCompact) })
	wg.Go(func() { a.scrubWhenDue(ctx) })
	wg.Wait()
}

func (a *archiver) maintain(context.Context) {
	a.allowGenerations()
	a.store.SetSealTurn(a.sealTurn())
	a.store.Maintain(a.machine.View().Inbox().Extent().Len())
}

func (a *archiver) allowGenerations() { archive.AllowGenerations(a.store, a.machine.View()) }

func (a *archiver) cleanUpAndCompact(ctx context.Context) {
	if a.cleanUp(ctx); a.machine.failed.Load() {
		return
	}
	if err := a.store.Compact(ctx); err != nil && ctx.Err() == nil {
		a.machine.archiveFailed(err)
	}
}

// cleanUp deletes the archive rows that are not needed by any retained snapshot or pinned state.
func (a *archiver) cleanUp(ctx context.Context) {
	if !a.pins.waiting() || a.store.DiskBytes() == 0 {
		return
	}
	list, err := a.snapshots.List()
	if err != nil || len(list) == 0 { // If the snapshot store is unreadable, Raft reports the error.
		return
	}
	oldest, ok := a.pins.advance(list[len(list)-1].Index)
	if !ok {
		return
	}
	if err := a.store.Clean(ctx, oldest); err != nil && ctx.Err() == nil {
		a.machine.archiveFailed(err)
	}
}

// wantsSnapshot reports whether a new snapshot would let cleanup free a significant amount of
// space.
func (a *archiver) wantsSnapshot() bool {
	significant := a.threshold * cleanupBytesPerRecord
	if a.pins.keptForSnapshots(a.machine.View()) >= significant {
		return true
	}
	if a.store.DiskBytes() < significant {
		return false
	}
	list, _ := a.snapshots.List() // If the snapshot store is unreadable, Raft reports the error.
	return len(list) > 0 && a.pins.uncounted(list[len(list)-1].Index)
}

// scrubWhenDue verifies the archive periodically. This finds corruption in rarely read rows while
// other nodes still have intact copies.
func (a *archiver) scrubWhenDue(ctx context.Context) {
	timer := time.NewTimer(firstScrubAfter)
	defer timer.Stop()
	for untilFull := scrubsPerFullScrub; ; {
		select {
		case <-timer.C:
		case <-a.scrubDue:
			untilFull = 0
			timer.Reset(scrubAfterTransfer)
			continue
		case <-ctx.Done():
			return
		}
		scrub := a.quickScrub
		if untilFull--; untilFull <= 0 {
			scrub, untilFull = a.scrub, scrubsPerFullScrub
		}
		if err := scrub(ctx); err != nil {
			if ctx.Err() == nil {
				a.machine.archiveFailed(err)
			}
			return
		}
		timer.Reset(scrubInterval)
	}
}

func (a *archiver) scrub(ctx context.Context) error { return a.scrubWith(ctx, a.store.Scrub) }

func (a *archiver) quickScrub(ctx context.Context) error { return a.scrubWith(ctx, a.store.QuickScrub) }

// errShrunk ends a scrub whose pin keeps too much expired data on disk.
var errShrunk = errors.New("the inbox has shrunk")

// scrubWith verifies the archive, and starts again whenever the inbox has shrunk considerably. It
// still finishes, because each attempt has less to verify than the previous one.
func (a *archiver) scrubWith(ctx context.Context, verify func(inbox.Extent, func(int) error) error) error {
	for {
		if err := a.attemptScrub(ctx, verify); !errors.Is(err, errShrunk) {
			return err
		}
		a.machine.log.Info("restarting the verification of the message archive, so that expired messages can be deleted")
	}
}

func (a *archiver) attemptScrub(ctx context.Context, verify func(inbox.Extent, func(int) error) error) error {
	view, held := a.pinView(a.machine.View())
	defer a.pins.release(held)
	state := ArchiveState(view)
	a.pins.offer(held, state)
	began, total := time.Now(), state.Extent.Len()
	if total == 0 {
		return nil
	}
	a.machine.log.Info("verifying the message archive", "records", total)
	err := verify(state.Extent, a.scrubPace(ctx, view.Inbox()))
	if err == nil {
		a.scrubbed.Store(new(time.Now()))
		a.machine.log.Info("message archive verified", "records", total, "took", time.Since(began))
	}
	return err
}

// scrubPace returns the function that a scrub of the given inbox calls between its steps.
func (a *archiver) scrubPace(ctx context.Context, pinned *inbox.Inbox) func(int) error {
	bytes, expired, resumed := pinned.Bytes(), pinned.ExpiredArchiveBytes(), time.Now()
	tolerated := bytes / scrubGarbageShare
	return func(int) error {
		current, rest := a.machine.View().Inbox(), time.Duration(scrubRestFactor)
		switch {
		case current.Bytes() < bytes-tolerated:
			return errShrunk
		case current.ExpiredArchiveBytes() > expired+tolerated:
			rest = 1 // New messages replace the expired ones, so a new attempt would fare no better.
		}
		select {
		case <-time.After(rest * min(time.Since(resumed), time.Second)):
		case <-ctx.Done():
		}
		resumed = time.Now()
		return ctx.Err()
	}
}
