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
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// Store is a directory of one cluster's scheduled backups. It ignores all other files.
type Store struct {
	Dir     string
	Cluster fsm.ID
	// Keep is how many backups to retain, at least 1.
	Keep int
}

const (
	suffix = ".backup"
	// timeLayout is the format of the UTC timestamp in a file name. It makes names sort
	// chronologically.
	timeLayout = "20060102T150405Z"
)

func (s *Store) prefix() string { return fmt.Sprintf("kvonce-%x-", s.Cluster[:4]) }

// list returns the matching file names, the oldest first.
func (s *Store) list(match func(name string) bool) ([]string, error) {
	entries, err := os.ReadDir(s.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, e := range entries { // os.ReadDir sorts by name
		if match(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// RemoveAbandoned removes the files of backups that a crash interrupted, which a node that no longer
// leads would otherwise keep. Do not call it while the clock is ahead: in a shared directory, the
// leader's running backup would then look abandoned.
func (s *Store) RemoveAbandoned() {
	entries, _ := os.ReadDir(s.Dir) // Newest reports this error
	for _, e := range entries {
		if s.unfinished(e.Name()) {
			durable.RemoveIfAbandoned(s.Dir, e)
		}
	}
}

func (s *Store) complete(name string) bool {
	_, ok := s.timeOf(name)
	return ok
}

// unfinished reports whether name is a temporary file of a backup. This includes the NAME.tmp files
// that version 0.2.0 wrote.
func (s *Store) unfinished(name string) bool {
	target, temporary := strings.CutSuffix(name, ".tmp")
	return temporary && s.complete(cmp.Or(durable.Target(name), target))
}

func (s *Store) timeOf(name string) (time.Time, bool) {
	text, ours := strings.CutPrefix(name, s.prefix())
	t, err := time.Parse(timeLayout+suffix, text)
	return t, ours && err == nil
}

// rank returns 0 for a backup that is dated in the future, and 1 otherwise.
func (s *Store) rank(name string, now time.Time) int {
	if t, _ := s.timeOf(name); t.After(now) {
		return 0
	}
	return 1
}

// Newest returns the time of the newest backup, or the zero time if there is none. It ignores
// empty files, and backups that are dated in the future.
func (s *Store) Newest(now time.Time) (time.Time, error) {
	names, err := s.list(s.complete)
	for _, name := range slices.Backward(names) {
		if t, _ := s.timeOf(name); !t.After(now) && !s.isEmpty(name) {
			return t, err
		}
	}
	return time.Time{}, err
}

func (s *Store) isEmpty(name string) bool {
	info, err := os.Stat(filepath.Join(s.Dir, name))
	return err == nil && info.Size() == 0
}

// Add stores the output of the write function as a new backup, and then removes the oldest backups
// until at most s.Keep remain. Because the disk may be full, it also removes unfinished and excess
// backups before writing. A file that cannot be removed is reported as an error but does not
// prevent the backup.
func (s *Store) Add(now time.Time, write func(io.Writer) error) error {
	if err := durable.MkdirAll(s.Dir); err != nil {
		return err
	}
	unfinished, err := s.list(s.unfinished)
	err = errors.Join(err, s.remove(unfinished, 0), s.Trim(now))
	return errors.Join(s.save(now, write), err)
}

func (s *Store) save(now time.Time, write func(io.Writer) error) error {
	f, err := durable.Create(filepath.Join(s.Dir, s.prefix()+now.UTC().Format(timeLayout)+suffix))
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		return errors.Join(err, f.Discard())
	}
	if err := f.Commit(); err != nil {
		return err
	}
	return s.prune(now)
}

// prune removes the oldest backups until at most s.Keep remain. Backups that are dated in the
// future, because a clock was wrong, are removed first. Otherwise they would displace every new
// backup until that date.
func (s *Store) prune(now time.Time) error {
	old, err := s.list(s.complete)
	if err != nil {
		return err
	}
	slices.SortStableFunc(old, func(a, b string) int { return cmp.Compare(s.rank(a, now), s.rank(b, now)) })
	return s.remove(old, s.Keep)
}

// Trim removes the oldest backups that exceed the s.Keep limit. It ignores backups that are dated
// in the future: if this node's clock is behind, they are the newest backups, and Trim creates no
// backup to replace them.
func (s *Store) Trim(now time.Time) error {
	old, err := s.list(func(name string) bool { return s.complete(name) && s.rank(name, now) > 0 })
	if err != nil {
		return err
	}
	return s.remove(old, s.Keep)
}

// remove deletes the named files, except for the last ones in the list; the keep argument specifies
// how many to retain. It ignores missing files, because nodes that share the directory may delete
// them concurrently.
func (s *Store) remove(names []string, keep int) error {
	var errs []error
	for _, name := range names[:max(0, len(names)-keep)] {
		if err := os.Remove(filepath.Join(s.Dir, name)); !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
