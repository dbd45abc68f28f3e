package replica

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRoutineRaftEventsAreNotLoggedAsErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := RaftLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})))
		lines := func() []string {
			defer out.Reset()
			return strings.Split(strings.TrimSpace(out.String()), "\n")
		}
		refused := errors.New("connection refused")
		log.Error("failed to accept connection", "error", &net.OpError{Op: "accept", Err: net.ErrClosed})
		require.Equal(t, []string{""}, lines(), "the node stops")
		log.Error("failed to commit logs", "error", refused)
		log.Error("failed to commit logs", "error", refused)
		require.Len(t, lines(), 2, "local errors are logged every time")

		for range 3 * 60 * 60 { // once per second for 3 hours
			log.Error("failed to heartbeat to", "peer", "n2", "error", refused)
			time.Sleep(time.Second)
		}
		logged := lines()
		require.Len(t, logged, 8) // after 0, 1, 3, 7, 15, 31, 63 and 123 minutes
		require.NotContains(t, strings.Join(logged, "\n"), "ERROR")
		require.Contains(t, logged[1], "repeated=59")
		log.Error("failed to heartbeat to", "peer", "n3", "error", refused)
		require.Len(t, lines(), 1)
		time.Sleep(2 * time.Minute)
		log.Error("failed to heartbeat to", "peer", "n2", "error", refused)
		require.NotContains(t, lines()[0], "repeated", "it is down again")
	})
}
