package shipping

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// pruneTimeout allows for deleting a few days of segments.
const pruneTimeout = time.Hour

var (
	// errCannotRead means that this node cannot get the cluster's state at the moment. The node's
	// readiness already reports why.
	errCannotRead  = errors.New("this node cannot read the current state")
	errDigestAlarm = errors.New("the voters' state digests differ, so this node's state may be corrupt")
	errWrongClock  = errors.New("this node's clock differs from the other voters'; correct the wrong clock")
)

// takeBase uploads the cluster's current state. For strict, see parts.Writer.
func (b *baseKeeper) takeBase(ctx context.Context, reason string, strict bool) error {
	if !b.knowledge().verified {
		return errCannotRead
	}
	if b.replica.Stats().DigestAlarm {
		return errDigestAlarm
	}
	// The members are asked first, so that the base covers all that they wrote with earlier keys.
	recipients := ""
	if b.keysAgree(b.members.poll(ctx)) {
		recipients = b.recipients
	}
	view, err := b.replica.Newest(ctx)
	if err != nil {
		return errCannotRead
	}
	withdraw := b.markers.announce(ctx)
	defer withdraw()
	b.update(func(k *knowledge) { k.writingBase = true })
	defer b.update(func(k *knowledge) { k.writingBase = false })
	began := time.Now()
	b.config.Log.Info("writing a base for the continuous backup", "reason", reason)
	base, err := b.uploadBase(ctx, view, recipients, strict)
	if err != nil {
		return err
	}
	b.update(func(k *knowledge) { k.uploaded += uint64(base.Size) })
	b.prunesLeft, b.baseStored = pruneAttempts, time.Now()
	b.config.Log.Info("base stored", "index", base.Index, "bytes", base.Size, "took", time.Since(began))
	return nil
}

// prune deletes what the retention window no longer needs. It reads a base to verify it first.
func (b *baseKeeper) prune(ctx context.Context, retention time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, pruneTimeout+restoreTime(b.chain.base))
	defer cancel()
	// A directory may take its timestamps from this node's clock, so the store is not enough of a
	// witness.
	now := b.config.Now()
	if b.replica.Clocks().Disputed(ctx) {
		return fmt.Errorf("expired backups stay until the next base: %w", errWrongClock)
	}
	// Only a new base shows the store's clock. Otherwise the window ends when the newest was
	// stored.
	if stored := b.chain.base.Stored; time.Since(b.baseStored) > time.Minute && stored.Before(now) {
		now = stored
	}
	pruned, err := b.history.Prune(ctx, now, retention)
	if len(pruned.Corrupt) > 0 {
		b.config.Log.Error("the continuous backup has corrupt bases; keeping an older one", "bases", pruned.Corrupt)
	}
	if pruned.Bytes > 0 {
		b.config.Log.Info("deleted expired backups", "bases", pruned.Bases, "parts", pruned.Parts,
			"segments", pruned.Segments, "bytes", pruned.Bytes)
	}
	if err != nil {
		return fmt.Errorf("expired backups stay until the next base: %w", err)
	}
	return nil
}
