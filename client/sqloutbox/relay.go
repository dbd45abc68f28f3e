package sqloutbox

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

const (
	databaseTimeout = 20 * time.Second
	// warnInterval separates warnings of one kind. It is also the age at which an event is late.
	warnInterval = 15 * time.Second
)

// relay is the state of one Relay call. Only that call's goroutine uses it.
type relay struct {
	*Outbox
	sender     *sender
	unrecorded results

	owner     string
	leased    bool
	renewedAt time.Time

	scans          []*scan
	indexed        bool
	indexCheckedAt time.Time
	idsChecked     bool

	lastTime map[string]time.Time // see isDue
	others   otherSchemas
}

// Relay publishes the outbox's events until ctx is cancelled. It then waits up to 5 seconds for
// running publishers, and returns nil. Run it in any number of processes: one is active, and another
// takes over about 5 seconds after that one dies or freezes.
//
// An event that fails is retried until it succeeds, the publisher gives up or an operator removes it,
// and blocks only later events with its order key. Relay waits while the database is unavailable, and
// returns an error if a table or permission is missing. It uses at most one connection at a time.
func (o *Outbox) Relay(ctx context.Context, publish Publisher) error {
	if publish == nil {
		return misconfigured("the publisher must not be nil")
	}
	lasting, cancel := grace.Extend(ctx)
	defer cancel()
	r := &relay{Outbox: o, owner: newOwner(o.destination), lastTime: map[string]time.Time{},
		sender: newSender(ctx, o.concurrency, func(e *row) error { return attempt(lasting, e, publish, o.publishTimeout) })}
	defer r.stop(ctx)
	for ctx.Err() == nil {
		pause, err := r.round(ctx)
		err = r.explainUnsupported(ctx, err)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, consume.ErrInvalid) || (errors.Is(err, consume.ErrNotAllowed) && !sqldb.IsLoginRejected(err)):
			r.logger.Error("the outbox relay has stopped", "err", err)
			return err
		case err != nil:
			pause, r.indexCheckedAt = renewInterval, time.Time{}
			r.warn("the outbox relay is waiting for the database; check its connections, locks and standby", "err", err)
		}
		if pause > 0 {
			r.sender.await(ctx, time.After(pause))
		}
	}
	return nil
}

// round records results and starts more batches. It returns how long to wait before the next round.
func (r *relay) round(ctx context.Context) (pause time.Duration, err error) {
	if err := timed(ctx, r.record); err != nil {
		return 0, err
	}
	if err := timed(ctx, r.renew); err != nil || !r.leased {
		return renewInterval, err
	}
	if err := timed(ctx, r.checkIndex); err != nil {
		return 0, err
	}
	r.checkIDs(ctx)
	r.warnIfLate(ctx)
	if r.isDue("topics") {
		r.sender.forgetUnusedTopics()
	}
	if scans := slices.DeleteFunc(r.sender.usable(r.scans), (*scan).isCoolingDown); len(scans) > 0 {
		batches, err := r.read(ctx, scans)
		if err == nil {
			err = timed(ctx, r.renew) // After a slow read, the lease would have expired before every send.
		}
		if err != nil {
			return 0, err
		}
		r.sender.send(batches)
	}
	if slices.ContainsFunc(r.sender.usable(r.scans), (*scan).hasMore) {
		return 0, nil
	}
	return r.pollInterval, nil
}

// timed gives each step its own time limit, so that slow commits cannot add up to a failed round.
func timed(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	return step(ctx)
}

// checkIndex chooses the scans. An operator can create or drop the index while the relay runs.
func (r *relay) checkIndex(ctx context.Context) error {
	if time.Since(r.indexCheckedAt) < warnInterval {
		return nil
	}
	var indexed bool
	if err := r.queryRow(ctx, r.statements["has_index"], nil, &indexed); err != nil {
		return err
	}
	r.indexCheckedAt = time.Now()
	if r.scans != nil && indexed == r.indexed {
		return nil
	}
	r.scans, r.indexed = newScans(indexed), indexed
	if !indexed {
		r.logger.Warn("an outbox index is missing or invalid, so one backlog can delay other events",
			"create_with", r.statements["create_index"])
	}
	return nil
}

// checkIDs must precede the first read, because only waiting events show that a sequence is behind.
func (r *relay) checkIDs(ctx context.Context) {
	if r.idsChecked {
		return
	}
	r.idsChecked = true
	if remedy := r.remedy(ctx, "check_ids"); remedy != "" {
		r.logger.Warn("the outbox's IDs may not increase, which reorders events", "remedy", remedy)
	}
}

// explainUnsupported turns err into a setup error if Citus has caused it.
func (r *relay) explainUnsupported(ctx context.Context, err error) error {
	if err != nil && sqldb.IsUnsupported(err) {
		if remedy := r.remedy(ctx, "check_local"); remedy != "" {
			return misconfigured("%s: %v", remedy, errors.Unwrap(err))
		}
	}
	return err
}

// remedy runs a check. It returns "" if the check finds nothing or cannot run.
func (r *relay) remedy(ctx context.Context, check string) (remedy string) {
	if r.dialect == Postgres {
		_ = timed(ctx, func(ctx context.Context) error { return r.queryRow(ctx, r.statements[check], nil, &remedy) })
	}
	return remedy
}

// stop lets another relay continue at once, and without duplicates if all attempts end in time.
func (r *relay) stop(ctx context.Context) {
	ctx = context.WithoutCancel(ctx)
	r.sender.setLease(time.Time{})
	for deadline := time.After(grace.Period); r.sender.runningAttempts() > 0 && r.sender.await(ctx, deadline); {
	}
	ctx, cancel := context.WithTimeout(ctx, grace.Period)
	defer cancel()
	err := r.record(ctx)
	if err == nil && r.leased {
		_, err = r.db.Exec(ctx, r.statements["release"], r.name, r.owner)
	}
	if err != nil {
		r.logger.Warn("the outbox relay did not stop cleanly; some events may be published again", "err", err)
	}
}

func (r *relay) warnIfLate(ctx context.Context) {
	if !r.isDue("status") {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if s, err := r.Status(ctx); err == nil && s.OldestAge > warnInterval { // The next read reports an outage.
		r.logger.Warn("the outbox is behind", "oldest_age", s.OldestAge.Round(time.Second),
			"events", s.Events, "failing", s.Failing, "publishing", r.sender.runningAttempts())
	}
	r.others.warnOfUnrelayed(ctx, r.Outbox)
}

func (r *relay) warn(message string, args ...any) {
	if r.isDue(message) {
		r.logger.Warn(message, args...)
	}
}

// isDue returns true at most once per warnInterval for each name.
func (r *relay) isDue(name string) bool {
	if time.Since(r.lastTime[name]) < warnInterval {
		return false
	}
	r.lastTime[name] = time.Now()
	return true
}
