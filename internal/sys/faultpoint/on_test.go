//go:build faults

package faultpoint

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDialMapRedirectsAdvertisedAddresses(t *testing.T) {
	t.Setenv("KVNODE_DIAL_MAP", "a:1=b:2,c:3=d:4")
	dial, err := DialMap()
	require.NoError(t, err)
	require.Equal(t, []string{"b:2", "d:4", "x:9"}, []string{dial("a:1"), dial("c:3"), dial("x:9")})
	t.Setenv("KVNODE_DIAL_MAP", "")
	dial, err = DialMap()
	require.NoError(t, err)
	require.Equal(t, "a:1", dial("a:1"))
	t.Setenv("KVNODE_DIAL_MAP", "a:1")
	_, err = DialMap()
	require.ErrorContains(t, err, "must be host:port=host:port")
}

func TestClockAppliesOffsetAndDrift(t *testing.T) {
	file := filepath.Join(t.TempDir(), "offset")
	t.Setenv("KVNODE_CLOCK_OFFSET_FILE", file)
	now := Clock()
	require.WithinDuration(t, time.Now(), now(), time.Second)
	require.NoError(t, os.WriteFile(file, []byte("-1h"), 0o600))
	require.Eventually(t, func() bool { return now().Before(time.Now().Add(-time.Hour + time.Second)) }, time.Minute, time.Millisecond)
	require.NoError(t, os.WriteFile(file, []byte("0s 1h"), 0o600))
	require.Eventually(t, func() bool { return now().After(time.Now().Add(time.Minute)) }, time.Second, time.Millisecond, "the clock must gain one hour per second")
}

func TestFreeSpaceIsCappedByTheControlFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "free")
	t.Setenv("KVNODE_DISK_FREE_FILE", file)
	require.EqualValues(t, 500, FreeSpace(500))
	require.NoError(t, os.WriteFile(file, []byte("100\n"), 0o600))
	require.EqualValues(t, 100, FreeSpace(500))
	require.EqualValues(t, 50, FreeSpace(50))
}
