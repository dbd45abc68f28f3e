package engine

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// openJournal opens the journal and restores the engine state that the previous process left.
func (d *Driver) openJournal() error {
	j, err := journal.Open(d.config.Journal)
	if err != nil {
		return err
	}
	s, err := j.Load()
	if err == nil {
		err = d.engine.restore(s)
	}
	if err != nil {
		_ = j.Close() // nothing was written, so the error is irrelevant
		return err
	}
	d.journal = j
	return nil
}

// journalError returns the error for a journal that cannot be opened. If the file is unreadable,
// the outcome is Unknown, because only the journal records which labeled commands have run.
func journalError(err error) error {
	if errors.Is(err, journal.ErrLocked) || errors.Is(err, errOrdered) {
		return fmt.Errorf("client: journal %w", err)
	}
	return &Error{Op: "open", Code: codeJournalFailed, Outcome: Unknown, Cause: err}
}

// persist writes all pending changes to the journal before a frame is sent. A frame that contains
// only reads needs no journal write.
func (d *Driver) persist(frame []*kvoncev1.Request) error {
	if d.journal == nil || !slices.ContainsFunc(frame, func(r *kvoncev1.Request) bool { return r.GetRead() == nil }) {
		return nil
	}
	return d.sync()
}

func (d *Driver) sync() error { return d.journal.Write(d.takeChanges) }

// takeChanges returns the changes that have not been written to the journal yet.
func (d *Driver) takeChanges() []journal.Change {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.recorder.take()
}

func (d *Driver) journalFailed(s *stream, frame []*kvoncev1.Request, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.journalFailed(s, frame, err, time.Now())
}

// closeJournal flushes the pending changes and closes the journal.
func (d *Driver) closeJournal() {
	if d.journal == nil {
		return
	}
	if err := d.sync(); err != nil { // The next process resolves any requests whose results were not written.
		d.config.Log.Error("failed to flush the journal", "err", err)
	}
	if err := d.journal.Close(); err != nil {
		d.config.Log.Error("failed to close the journal", "err", err)
	}
}
