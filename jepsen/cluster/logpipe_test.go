//go:build linux

package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestStalledLogPipeIsFullAndLosesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	p, err := newLogPipe(path)
	require.NoError(t, err)
	_, err = p.in.WriteString("before\n")
	require.NoError(t, err)

	resume, err := p.stall(t.Context())
	require.NoError(t, err)
	_, err = unix.Write(p.fill, []byte(filler))
	require.ErrorIs(t, err, unix.EAGAIN)
	written := make(chan error)
	go func() {
		_, err := p.in.WriteString("during\n")
		written <- err
	}()
	resume()
	require.NoError(t, <-written)

	require.NoError(t, p.close())
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "before\nduring\n", string(text))
}
