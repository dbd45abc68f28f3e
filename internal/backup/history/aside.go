package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

const (
	parallelCopies = 8
	// smallObjectBytes is the size below which a copy needs no buffers for a streamed upload.
	smallObjectBytes = 1 << 20
)

// AsideDirectory returns the directory for the objects that are set aside at the given time.
func (h *History) AsideDirectory(now time.Time) string {
	return h.prefix + asideDir + now.UTC().Format("20060102T150405Z") + "/"
}

// SetAside moves objects to a directory that restores and pruning ignore. It starts at the end of
// names, so that an interruption leaves the objects that show where two histories part.
func (h *History) SetAside(ctx context.Context, directory string, names []string) error {
	for _, batch := range slices.Backward(slices.Collect(slices.Chunk(names, deleteBatch))) {
		copies, copying := errgroup.WithContext(ctx)
		copies.SetLimit(parallelCopies)
		for _, name := range batch {
			copies.Go(func() error { return h.copyObject(copying, name, directory+strings.TrimPrefix(name, h.prefix)) })
		}
		if err := copies.Wait(); err != nil {
			return err
		}
		if err := h.store.Delete(ctx, batch...); err != nil {
			return fmt.Errorf("%w; if the store forbids deletions, set --backup-to to another location", err)
		}
	}
	return nil
}

// copyObject does nothing if the object does not exist.
func (h *History) copyObject(ctx context.Context, from, to string) error {
	r, err := h.store.Get(ctx, from)
	if errors.Is(err, objectstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	defer r.Close()
	start, err := io.ReadAll(io.LimitReader(r, smallObjectBytes))
	if err != nil {
		return err
	}
	if len(start) < smallObjectBytes {
		return h.store.Put(ctx, to, bytes.NewReader(start))
	}
	return h.store.Put(ctx, to, io.MultiReader(bytes.NewReader(start), r))
}
