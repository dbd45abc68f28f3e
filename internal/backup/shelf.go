package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/durable"
)

// Shelf is a folder with the regular backups of a cluster. Other files in it, and those of other clusters, are left alone.
type Shelf struct {
	Dir     string
	Cluster fsm.Incarnation
	// Keep is how many stay, at least 1.
	Keep int
}

const (
	suffix = ".backup"
	// stamp is the time in a name, in UTC: the order of names is that of time.
	stamp = "20060102T150405Z"
)

func (s *Shelf) prefix() string { return fmt.Sprintf("kvonce-%x-", s.Cluster[:4]) }

// list returns the names of the backups with an ending, the oldest first.
func (s *Shelf) list(ending string) ([]string, error) {
	entries, err := os.ReadDir(s.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, e := range entries { // in the order of their names
		if _, ok := s.timeOf(strings.TrimSuffix(e.Name(), ending)); ok && strings.HasSuffix(e.Name(), suffix+ending) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func (s *Shelf) timeOf(name string) (time.Time, bool) {
	text, ours := strings.CutPrefix(name, s.prefix())
	t, err := time.Parse(stamp+suffix, text)
	return t, ours && err == nil
}

// rank is 0 for a backup that is dated later than now, and 1 for the others.
func (s *Shelf) rank(name string, now time.Time) int {
	if t, _ := s.timeOf(name); t.After(now) {
		return 0
	}
	return 1
}

// Newest returns when the newest backup was taken, the zero time if there is none. What a wrong clock has dated later than now doesn't count.
func (s *Shelf) Newest(now time.Time) (time.Time, error) {
	names, err := s.list("")
	for _, name := range slices.Backward(names) {
		if t, _ := s.timeOf(name); !t.After(now) {
			return t, err
		}
	}
	return time.Time{}, err
}

// Add adds what write writes, and then removes the oldest above Keep. What isn't complete isn't there.
func (s *Shelf) Add(now time.Time, write func(io.Writer) error) error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	f, err := durable.Create(filepath.Join(s.Dir, s.prefix()+now.UTC().Format(stamp)+suffix))
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		return errors.Join(err, f.Discard())
	}
	if err := f.Commit(); err != nil {
		return err
	}
	return s.clear(now)
}

// clear removes the oldest backups, and what crashes have left of unfinished ones. What a wrong clock has dated later than now goes first: it would
// take the place of all that are made until then.
func (s *Shelf) clear(now time.Time) error {
	old, err := s.list("")
	if err != nil {
		return err
	}
	slices.SortStableFunc(old, func(a, b string) int { return cmp.Compare(s.rank(a, now), s.rank(b, now)) })
	unfinished, err := s.list(durable.Unfinished)
	for _, name := range slices.Concat(old[:max(0, len(old)-s.Keep)], unfinished) {
		err = errors.Join(err, os.Remove(filepath.Join(s.Dir, name)))
	}
	return err
}
