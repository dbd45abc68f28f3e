package secure

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRenewalIsDueInProportionToAShortLifetime(t *testing.T) {
	const day = 24 * time.Hour
	ca := testCA{}.sub(t, "root", 1000*day)
	for _, c := range []struct {
		life, remaining time.Duration
		due, urgent     bool
	}{
		{730 * day, 29 * day, false, false}, {730 * day, 27 * day, true, false}, {730 * day, 2 * day, true, true},
		{day, 8 * time.Hour, false, false}, {day, 5 * time.Hour, true, false}, {day, -time.Hour, true, true},
		{2000 * day, 27 * day, true, false}, // The CA expires first.
	} {
		k := keys(t, ca.issue(t, "n1", c.life), true)
		h := k.Health(k.End().Add(-c.remaining))
		require.Equal(t, Health{Expires: k.End(), Due: c.due, Urgent: c.urgent}, h, "%+v", c)
	}
}

func TestMissingFileIsReportedUntilItIsBack(t *testing.T) {
	f := testCA{}.sub(t, "root", time.Hour).issue(t, "n1", time.Hour)
	k := keys(t, f, true)
	afterRenaming := func(from, to string) error {
		require.NoError(t, os.Rename(from, to))
		k.lastCheck = time.Time{}
		return k.Health(time.Now()).ReloadError
	}
	require.ErrorIs(t, afterRenaming(f.Key, f.Key+".moved"), os.ErrNotExist)
	require.NoError(t, afterRenaming(f.Key+".moved", f.Key))
}

func TestFilesMayHaveAByteOrderMark(t *testing.T) {
	f := testCA{}.sub(t, "root", time.Hour).issue(t, "n1", time.Hour)
	for _, path := range []string{f.Certificate, f.Key, f.Authority} {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, append([]byte("\ufeff"), text...), 0o600))
	}
	require.NoError(t, keys(t, f, true).Check())
}
