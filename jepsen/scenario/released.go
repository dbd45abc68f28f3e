//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

// released builds kvnode from the last release with the "faults" tag, if the scenario needs that
// binary. It returns ErrMissing if the clone lacks the Git history.
func (s *Scenario) released(ctx context.Context, dir string) (string, error) {
	if !s.Released {
		return "", nil
	}
	p, err := released.Build(ctx, released.Latest, filepath.Join(dir, "released"), "-tags", "faults")
	if errors.Is(err, released.ErrNoHistory) {
		return "", fmt.Errorf("%w: %w", ErrMissing, err)
	}
	return p.Node, err
}
