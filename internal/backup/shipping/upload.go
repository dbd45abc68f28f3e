package shipping

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/parts"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

const (
	// baseStallTimeout is how long the store may accept no data. A base keeps an old version of the
	// state in memory and in the archive.
	baseStallTimeout = time.Minute
	// baseCommitTimeout is how long the store may take to complete an object after its last byte.
	baseCommitTimeout = 5 * time.Minute
)

// uploadBase streams a state to the store. The archive is pinned only while it is needed.
func (b *baseKeeper) uploadBase(ctx context.Context, view *fsm.State, recipients string, strict bool) (base history.Base, err error) {
	var list []history.Part
	now := b.config.Now()
	if parts.Needed(view) {
		if view, list, err = b.uploadParts(ctx, view, now, strict); err != nil {
			return base, err
		}
	}
	written := progress.NewCounter(func(bytes uint64) { b.config.Log.Info("writing a base", "MiB", bytes>>20) })
	chosen := make(chan *fsm.State, 1) // CopyArchive may substitute a newer state
	write := func(w io.Writer) error {
		if w = io.MultiWriter(w, written); len(list) > 0 {
			chosen <- view
			return b.replica.StopIfCorrupt(backup.WriteParted(w, view, b.config.Node, b.config.Version, now))
		}
		return b.replica.CopyArchive(view, w, func(view *fsm.State, w io.Writer) error {
			chosen <- view
			return b.replica.StopIfCorrupt(backup.Write(w, view, b.config.Node, b.config.Version, now))
		})
	}
	err = b.stream(ctx, write, func(ctx context.Context, content io.Reader) (err error) {
		base, err = b.history.PutBaseFor(ctx, recipients, <-chosen, now, content, list...)
		return err
	})
	return base, err
}

// uploadParts returns the given state or a newer one, and the parts with its archived messages.
func (b *baseKeeper) uploadParts(ctx context.Context, view *fsm.State, now time.Time,
	strict bool) (_ *fsm.State, list []history.Part, err error) {
	w := parts.Writer{History: b.history, Node: b.config.Node, Recipients: b.recipients, Now: now, Strict: strict, Log: b.config.Log}
	var current struct{ io.Writer } // one pin covers the uploads of all parts
	err = b.replica.CopyArchive(view, &current, func(view *fsm.State, pinned io.Writer) (err error) {
		w.State = view
		w.Stream = func(ctx context.Context, write func(io.Writer) error, put func(context.Context, io.Reader) error) error {
			return b.stream(ctx, func(part io.Writer) error {
				current.Writer = part
				return write(pinned)
			}, put)
		}
		list, err = w.Write(ctx)
		return err
	})
	b.update(func(k *knowledge) { k.uploaded += uint64(w.Uploaded) })
	switch {
	case err != nil:
		return nil, nil, err
	case b.replica.Stats().DigestAlarm: // later bases would inherit the parts
		return nil, nil, errDigestAlarm
	}
	b.config.Log.Info("parts stored", "parts", len(list), "uploaded_bytes", w.Uploaded)
	return w.State, list, nil
}

// stream passes what write produces to put. It ends both if the store stalls or a conflict appears.
func (b *baseKeeper) stream(ctx context.Context, write func(io.Writer) error, put func(context.Context, io.Reader) error) error {
	ctx, stall := withStallTimer(ctx, baseStallTimeout)
	defer stall.Close()
	content, pipe := io.Pipe()
	defer context.AfterFunc(ctx, func() { content.CloseWithError(context.Cause(ctx)) })()
	stored := make(chan error, 1)
	go func() {
		err := put(ctx, content)
		content.CloseWithError(err)
		stored <- err
	}()
	err := write(io.MultiWriter(conflictGuard{b.Shipper}, pipe, stall))
	pipe.CloseWithError(err)
	stall.Allow(baseCommitTimeout)
	if putErr := <-stored; !errors.As(err, new(*inbox.ArchiveError)) { // that error must stop the node
		return cmp.Or(putErr, err)
	}
	return err
}
