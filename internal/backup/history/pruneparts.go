package history

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"time"
)

// UnlistedPartLife is how long pruning spares a part that a base in progress may be about to list.
const UnlistedPartLife = 48 * time.Hour

var errNoManifest = errors.New("the store listed no manifest, although it had just listed one")

// checkParts verifies the parts of a base that is to replace the older ones. It does not download a
// part that all of those list too, because none of them would survive its corruption.
func (h *History) checkParts(ctx context.Context, parts []Part, older []Base) error {
	if err := h.requireParts(ctx, parts); err != nil || len(parts) == 0 {
		return err
	}
	bases, listings := 0, map[string]int{}
	for _, b := range older {
		m, err := h.Manifest(ctx, b)
		if Unreadable(err) {
			continue
		} else if err != nil {
			return err
		}
		bases++
		for _, p := range m.Parts {
			listings[p.Name]++
		}
	}
	for _, p := range parts {
		if listings[p.Name] == bases {
			continue
		}
		if err := h.CheckPart(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

// pruneParts deletes the parts that no base lists, if they are old or precede the index of the base
// at which the retention window starts. A new base takes earlier parts only from a manifest.
func (h *History) pruneParts(ctx context.Context, now time.Time, windowIndex uint64, pruned *Pruned) error {
	expired, err := h.Parts(ctx)
	if err != nil {
		return err
	}
	maps.DeleteFunc(expired, func(_ string, p ListedPart) bool {
		return p.Index >= windowIndex && now.Sub(p.Modified) < UnlistedPartLife
	})
	if len(expired) == 0 {
		return nil
	}
	// Prune always keeps a base, so a listing without one is wrong, and would condemn every part.
	if manifests, err := h.spareListed(ctx, baseDir, expired); err != nil {
		return err
	} else if manifests == 0 {
		return errNoManifest
	}
	return h.deleteUnlessAside(ctx, expired, pruned)
}

// DiscardParts deletes the parts of an interrupted base, unless another base needs them. It spares
// those up to the index of any backup file, whose manifest may still arrive.
func (h *History) DiscardParts(ctx context.Context, parts []Part) error {
	bases, err := h.AllBases(ctx)
	if err != nil {
		return err
	}
	expired := PartListing{}
	for _, p := range parts {
		if len(bases) == 0 || p.Index > bases[len(bases)-1].Index {
			expired[p.Name] = ListedPart{Index: p.Index}
		}
	}
	if _, err := h.spareListed(ctx, baseDir, expired); err != nil {
		return err
	}
	return h.deleteUnlessAside(ctx, expired, new(Pruned))
}

// deleteUnlessAside deletes the parts that no manifest in asideDir lists. The caller must check
// baseDir first, because a manifest moves from there.
func (h *History) deleteUnlessAside(ctx context.Context, expired PartListing, pruned *Pruned) error {
	if _, err := h.spareListed(ctx, asideDir, expired); err != nil {
		return err
	}
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(expired)), deleteBatch/3) {
		var objects []string
		for _, name := range batch {
			if objects = append(objects, name, name+receiptSuffix); expired[name].Corrupt {
				objects = append(objects, name+corruptSuffix)
			}
		}
		if err := h.store.Delete(ctx, objects...); err != nil {
			return err
		}
		for _, name := range batch {
			pruned.Parts, pruned.Bytes = pruned.Parts+1, pruned.Bytes+expired[name].Size
		}
	}
	return nil
}

// spareListed removes from expired the parts that a manifest in a directory lists, or may list.
func (h *History) spareListed(ctx context.Context, dir string, expired PartListing) (manifests int, _ error) {
	if len(expired) == 0 {
		return 0, nil
	}
	for o, err := range h.store.List(ctx, h.prefix+dir, "") {
		if err != nil {
			return 0, err
		}
		b, suffix, ours := h.parseBaseName(h.prefix + baseDir + path.Base(o.Name))
		if !ours || suffix != manifestSuffix {
			continue
		}
		manifests++
		var m Manifest
		switch err := h.readJSON(ctx, o.Name, manifestKind, &m); {
		case err == nil:
			for _, p := range m.Parts {
				delete(expired, p.Name)
			}
		case Unreadable(err):
			maps.DeleteFunc(expired, func(_ string, p ListedPart) bool { return p.Index <= b.Index })
		default:
			return 0, err
		}
	}
	return manifests, nil
}
