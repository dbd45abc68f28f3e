//go:build linux

package scenario

import (
	"bufio"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The monitor recognizes alarms by their wording, and a healthy run logs no alarms. Without this
// test, rewording an alarm would silently disable the check for it.
func TestMonitorMatchesCurrentLogMessages(t *testing.T) {
	for _, c := range []struct {
		file, call string
		clock      bool
	}{
		{"internal/replica/clockskew.go", `log\.Error\("(.*?)"`, true},
		{"internal/replica/digest.go", `log\.Error\("(.*?)"`, false},
		{"internal/replica/machine.go", `log\.Error\("(.*?)"`, false},
		{"internal/replica/machine.go", `NewExclusion\(Diverged, "(.*%016x.*?)"`, false},
	} {
		source, err := os.ReadFile(filepath.Join("../..", c.file))
		require.NoError(t, err)
		message := regexp.MustCompile(c.call).FindSubmatch(source)
		require.NotNil(t, message, "%s has no match for %s", c.file, c.call)
		requireReported(t, string(message[1]), c.clock)
	}
}

func TestMonitorReportsADataRaceWithItsStackTraces(t *testing.T) {
	const first, traces = "WARNING: DATA RACE", "Write at 0x01 by goroutine 7:\n  main.f()\n\nPrevious read:\n  main.g()"
	require.Regexp(t, forbiddenLogLine, first)
	rest := bufio.NewScanner(strings.NewReader(traces + "\n==================\nnext\n"))
	require.Equal(t, "panic: x", withRaceReport("panic: x", rest))
	require.Equal(t, first+"\n"+traces, withRaceReport(first, rest))
	require.True(t, rest.Scan())
	require.Equal(t, "next", rest.Text())
}

func requireReported(t *testing.T, message string, clock bool) {
	t.Helper()
	line := "level=ERROR msg=" + message
	require.Regexp(t, forbiddenLogLine, line)
	require.Equal(t, clock, clockAlarm.MatchString(line), line)
}
