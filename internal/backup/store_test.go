package backup

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

func TestStoreKeepsNewestBackups(t *testing.T) {
	s := &Store{Dir: filepath.Join(t.TempDir(), "backups"), Cluster: fsm.ID{0xab}, Keep: 2}
	names := func() (list []string) {
		entries, err := os.ReadDir(s.Dir)
		require.NoError(t, err)
		for _, e := range entries {
			list = append(list, e.Name())
		}
		return list
	}
	text := func(w io.Writer) error { _, err := io.WriteString(w, "x"); return err }
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.FixedZone("", 3600))
	newest, err := s.Newest(at)
	require.NoError(t, err)
	require.Zero(t, newest)
	for i := range 3 {
		require.NoError(t, s.Add(at.Add(time.Duration(i)*time.Hour), text))
	}
	two := []string{"kvonce-ab000000-20260102T030405Z.backup", "kvonce-ab000000-20260102T040405Z.backup"}
	require.Equal(t, two, names())
	newest, err = s.Newest(at.Add(90 * time.Minute))
	require.NoError(t, err)
	require.Equal(t, at.Add(time.Hour).Truncate(time.Second).UTC(), newest, "a future-dated backup is ignored")

	// Backups of other clusters and unrelated files are not removed.
	other := &Store{Dir: s.Dir, Keep: 1}
	require.NoError(t, other.Add(at, text))
	require.NoError(t, os.WriteFile(filepath.Join(s.Dir, "kvonce-ab000000-notes.backup"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(s.Dir, two[0]+".tmp"), nil, 0o600))
	full := errors.New("no space left")
	require.ErrorIs(t, s.Add(at.Add(3*time.Hour), func(io.Writer) error { return full }), full)
	require.Len(t, names(), 4, "a failed backup removes only the unfinished file")
	require.NoError(t, s.Add(at.Add(3*time.Hour), text))
	require.Equal(t, []string{"kvonce-00000000-20260102T020405Z.backup", two[1], "kvonce-ab000000-20260102T050405Z.backup", "kvonce-ab000000-notes.backup"}, names())
}

// Some backups are dated years in the future because the clock was wrong. Backups taken after the
// clock was corrected must still be kept.
func TestFutureDatedBackupsDoNotDisplaceNewBackups(t *testing.T) {
	s := &Store{Dir: t.TempDir(), Keep: 2}
	text := func(w io.Writer) error { _, err := io.WriteString(w, "x"); return err }
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for i := range 4 {
		require.NoError(t, s.Add(now.AddDate(10, i, 0), text))
	}
	for i := range 4 {
		at := now.Add(time.Duration(i) * time.Hour)
		require.NoError(t, s.Add(at, text))
		newest, err := s.Newest(at)
		require.NoError(t, err)
		require.Equal(t, at, newest)
	}
	names, err := s.list(s.complete)
	require.NoError(t, err)
	require.Len(t, names, 2)
}

func TestKeepingFewerBackupsFreesSpaceOnAFullDisk(t *testing.T) {
	s := &Store{Dir: t.TempDir(), Keep: 4}
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for range s.Keep {
		require.NoError(t, s.Add(now, func(io.Writer) error { return nil }))
		now = now.Add(time.Hour)
	}
	before, err := filepath.Glob(filepath.Join(s.Dir, "*"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(before[3]+".0123456789abcdef.tmp", nil, 0o600))
	s.Keep = 2
	full := errors.New("no space left")
	for _, step := range []struct {
		now  time.Time
		left []string
	}{
		{now.AddDate(-1, 0, 0), before}, // a node whose clock is behind must not remove the newest backups
		{now, before[2:]},
	} {
		require.ErrorIs(t, s.Add(step.now, func(io.Writer) error { return full }), full)
		left, err := filepath.Glob(filepath.Join(s.Dir, "*"))
		require.NoError(t, err)
		require.Equal(t, step.left, left)
	}
}

func TestEmptiedFileIsNotTheNewestBackup(t *testing.T) {
	s := &Store{Dir: t.TempDir(), Keep: 2}
	text := func(w io.Writer) error { _, err := io.WriteString(w, "x"); return err }
	first := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	require.NoError(t, s.Add(first, text))
	require.NoError(t, s.Add(first.Add(time.Hour), text))
	require.NoError(t, os.Truncate(filepath.Join(s.Dir, "kvonce-00000000-20260102T040405Z.backup"), 0))
	newest, err := s.Newest(first.Add(2 * time.Hour))
	require.NoError(t, err)
	require.Equal(t, first, newest)
}
