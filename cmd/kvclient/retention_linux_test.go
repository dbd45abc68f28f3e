package main

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/internal/cli"
)

// openTerminal returns both ends of a new pseudoterminal.
func openTerminal(t *testing.T) (keyboard, device *os.File) {
	open := func(path string) *os.File {
		file, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOCTTY, 0)
		require.NoError(t, err)
		t.Cleanup(func() { _ = file.Close() })
		return file
	}
	keyboard = open("/dev/ptmx")
	require.NoError(t, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	return keyboard, open(fmt.Sprint("/dev/pts/", number))
}

// answering runs a command on a terminal, types one line, and returns the exit code.
func (h *host) answering(answer, line string) int {
	keyboard, device := openTerminal(h.t)
	_, err := keyboard.WriteString(answer + "\n")
	require.NoError(h.t, err)
	a := &app{args: strings.Fields(line), env: []string{"KVCLIENT_ENDPOINTS=" + h.client},
		stdin: device, stdout: &cli.Output{Writer: device}, stderr: device}
	return a.run(h.t.Context())
}

func TestRetentionChanges(t *testing.T) {
	start := func(s *site) *host {
		h := s.cluster(1, "")[0]
		h.responds(http.StatusOK, `"processed"`, http.MethodPost, "/v1/inbox/process/payments/1", "{}")
		return h
	}
	testRemedies(t, map[string]func(*testing.T, *site){
		"are described in words": func(t *testing.T, s *site) {
			start(s)
			for _, c := range [][2]string{
				{"inbox consumer payments --retention 30d12h", "from 14 days to 30 days 12 hours\n"},
				{"inbox consumer payments --default", "from 30 days 12 hours to 14 days; older message keys are forgotten"},
				{"inbox consumer payments --entity-retention 1h", "to 1 hour; idle entities are forgotten"},
				{"inbox consumer payments --retention 1m", "from 14 days to 1 minute; older message keys are forgotten"},
				{"inbox consumer paymnets --retention 30d", "consumer paymnets is new"},
				{"settings set http_key_retention_ms=1m", "from 1 day to 1 minute; older idempotency keys are forgotten"},
				{"settings set inbox_retention_ms=1m", "from 14 days to 1 minute\n"},
			} {
				s.works("put ready 1")
				r := s.try(c[0] + " --timeout 1m")
				require.Equal(t, "OK\n", r.stdout, r.stderr)
				require.Contains(t, r.stderr, c[1])
			}
			require.Empty(t, s.try("inbox consumer payments --retention 30s -o json --timeout 1m").stderr)
		},
		"are confirmed on a terminal": func(t *testing.T, s *site) {
			h := start(s)
			require.Equal(t, exitUsage, h.answering("", "inbox consumer payments --retention 1m"))
			require.Equal(t, exitUsage, h.answering("n", "settings set http_key_retention_ms=1m"))
			require.Contains(t, s.works("inbox consumer payments"), "336h")
			require.Equal(t, exitOK, h.answering("n", "inbox consumer payments --retention 30d"))
			require.Equal(t, exitOK, h.answering("n", "inbox consumer unused --retention 1h"))
			require.Equal(t, exitOK, h.answering("n", "inbox consumer payments --retention 7d --yes"))
			require.Equal(t, exitOK, h.answering("Y", "inbox consumer payments --retention 1d"))
			require.Contains(t, s.works("inbox consumer payments"), "24h")
		},
	})
}
