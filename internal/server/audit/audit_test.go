package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// startLog runs a Log inside a synctest bubble. The returned function stops the log and waits until
// all events are written.
func startLog(t *testing.T, file string) (l *Log, stop func()) {
	t.Helper()
	l, err := New("n1", Options{File: file}, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { l.Run(ctx); close(done) }()
	return l, func() { cancel(); <-done }
}

func events(t *testing.T, file string) (list []Event) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for line := range bytes.Lines(text) {
		var e Event
		require.NoError(t, json.Unmarshal(line, &e), "%s", line)
		list = append(list, e)
	}
	return list
}

func TestLogContinuesAfterFileRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "audit.log")
		l, stop := startLog(t, file)
		defer stop()
		l.Add(Event{Action: "first", About: []string{"a<b"}})
		synctest.Wait()
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, `{"time":"2000-01-01T00:00:00Z","node":"n1","user":"","address":"","action":"first","about":["a<b"]}`+"\n", string(text))

		require.NoError(t, os.Rename(file, file+".1"))
		l.Add(Event{Action: "second"})
		synctest.Wait()
		require.Equal(t, "second", events(t, file)[0].Action)
		require.Len(t, events(t, file+".1"), 1)

		require.NoError(t, os.Truncate(file, 0))
		l.Add(Event{Action: "third"})
		synctest.Wait()
		require.Equal(t, "third", events(t, file)[0].Action)
	})
}

// An unauthorized caller can neither fill the disk nor displace the events of other callers.
func TestRejectedRequestsAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "audit.log")
		l, stop := startLog(t, file)
		const requests = 20_000
		for range requests {
			l.Add(Event{Action: "read", Outcome: Refused})
		}
		l.Add(Event{Action: "set_settings", Outcome: "APPLIED"})
		stop()
		info, err := os.Stat(file)
		require.NoError(t, err)
		require.Less(t, info.Size(), int64(refusedBurst+1000))
		list := events(t, file)
		last := list[len(list)-2:]
		require.Equal(t, "set_settings", last[0].Action)
		require.Equal(t, "withheld", last[1].Action)
		require.EqualValues(t, requests, int(last[1].Count)+len(list)-2)
	})
}

// While writes fail, events are buffered in memory. Events that do not fit in the buffer are
// counted.
func TestEventsAreBufferedWhileDiskFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "logs")
		require.NoError(t, os.Mkdir(dir, 0o700))
		file := filepath.Join(dir, "audit.log")
		l, stop := startLog(t, file)
		defer stop()
		require.NoError(t, os.Rename(dir, dir+".gone"))
		const large = 1 << 20
		l.Add(Event{Action: "first"})
		synctest.Wait()
		for range 2 * maxPendingBytes / large {
			l.Add(Event{Action: "write", About: []string{strings.Repeat("k", large)}})
		}
		synctest.Wait()
		require.NoError(t, os.Rename(dir+".gone", dir))
		time.Sleep(flushInterval)
		synctest.Wait()
		list := events(t, file)
		last := list[len(list)-1]
		require.Equal(t, "first", list[0].Action)
		require.Equal(t, "lost", last.Action)
		require.EqualValues(t, 2*maxPendingBytes/large, int(last.Count)+len(list)-2)
	})
}

func TestNewValidatesOptions(t *testing.T) {
	l, err := New("n1", Options{}, nil)
	require.NoError(t, err)
	require.Nil(t, l)
	require.False(t, l.Writes())
	l.Run(t.Context())
	_, err = New("n1", Options{Writes: true}, nil)
	require.ErrorContains(t, err, "--audit-log")
	_, err = New("n1", Options{File: t.TempDir()}, nil)
	require.ErrorContains(t, err, "--audit-log")
}
