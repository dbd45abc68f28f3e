//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

// released builds kvnode from the scenario's release, if it has one, with the "faults" tag.
// It returns ErrMissing if the clone lacks the Git history.
func (s *Scenario) released(ctx context.Context, dir string) (string, error) {
	if s.Release == "" {
		return "", nil
	}
	p, err := released.Build(ctx, s.Release, filepath.Join(dir, "released"), "-tags", "faults")
	if errors.Is(err, released.ErrNoHistory) {
		return "", fmt.Errorf("%w: %w", ErrMissing, err)
	}
	return p.Node, err
}
