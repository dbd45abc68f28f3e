// Package replay reads a continuous backup without a cluster. It lists the restorable points,
// resolves a time or revision to one of them, and rebuilds that state from a base and the log.
package replay

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// Reader reads the histories in one store. It never writes to the store.
type Reader struct {
	// IgnoreDigests turns every digest mismatch into a warning.
	IgnoreDigests bool

	store objectstore.Store
	keys  history.Keys

	mu       sync.Mutex // guards messages
	messages io.Writer
}

// NewReader returns a reader that writes its progress and warnings to messages, one per line.
func NewReader(store objectstore.Store, keys history.Keys, messages io.Writer) *Reader {
	r := &Reader{keys: keys, messages: messages}
	r.store = &retryingStore{store, r.warn}
	return r
}

func (r *Reader) report(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, _ = fmt.Fprintf(r.messages, format+"\n", args...) // there is nowhere to report the error
}

func (r *Reader) warn(err error) { r.report("warning: %v", err) }

// Catalogs describes the clusters whose hexadecimal IDs start with idPrefix. There is at least one.
func (r *Reader) Catalogs(ctx context.Context, idPrefix string) ([]*Catalog, error) {
	dirs, err := r.store.Directories(ctx, "")
	if err != nil {
		return nil, err
	}
	var catalogs []*Catalog
	var others []string
	for _, dir := range dirs {
		id, ok := ParseClusterID(dir)
		if !ok {
			continue
		}
		if !strings.HasPrefix(dir, idPrefix) {
			others = append(others, dir)
			continue
		}
		c, err := r.readCatalog(ctx, id)
		if err != nil {
			return nil, err
		}
		if c.Stored > 0 {
			catalogs = append(catalogs, c)
		}
	}
	switch {
	case len(catalogs) > 0:
		return catalogs, nil
	case len(others) > 0:
		return nil, fmt.Errorf("%s holds no backup of cluster %s; it holds %s", r.store, idPrefix, strings.Join(others, ", "))
	}
	return nil, r.explainEmpty(ctx, dirs)
}

// explainEmpty returns the error for a location without a history, with a hint for common mistakes.
func (r *Reader) explainEmpty(ctx context.Context, dirs []string) error {
	empty := fmt.Errorf("%s holds no continuous backup", r.store)
	if slices.Contains(dirs, "base") || slices.Contains(dirs, "log") {
		return fmt.Errorf("%w; remove the cluster ID from the end of the location, and pass it as --from-cluster", empty)
	}
	var file objectstore.Object
	for o, err := range r.store.List(ctx, "kvonce-", "") {
		if err == nil && strings.HasSuffix(o.Name, ".backup") && !o.Modified.Before(file.Modified) {
			file = o
		}
	}
	if file.Name != "" {
		return fmt.Errorf("%w, but files from --backup-dir; pass one of them, such as %s, to 'kvnode restore' or "+
			"'kvclient snapshot inspect'", empty, file.Name)
	}
	return fmt.Errorf("%w; use the location that the nodes have as --backup-to", empty)
}

// HoldsSuccessor reports whether the store holds the history of an earlier cluster with the ID of
// the restored state s. A base of s itself does not count: a member that was restored sooner may
// have taken it while it waits for the others.
func (r *Reader) HoldsSuccessor(ctx context.Context, s *fsm.State) (bool, error) {
	h := history.New(r.store, s.ClusterID(), nil)
	for _, err := range h.Segments(ctx, 0) {
		return err == nil, err
	}
	bases, err := h.Bases(ctx)
	return slices.ContainsFunc(bases, func(b history.Base) bool { return b.Index != s.Index() }), err
}
