package audit

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestWriteErrorsAndLostEventsAreReported(t *testing.T) {
	dir := t.TempDir()
	l, err := New("n1", Options{File: filepath.Join(dir, "audit.log")}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	l.Add(Event{Action: "buffered"})
	l.Add(Event{Action: strings.Repeat("x", maxPendingBytes)})
	pending := l.write(nil)
	if l.Err() == nil || l.Lost() != 1 {
		t.Fatalf("without a directory: error %v, %d lost", l.Err(), l.Lost())
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	l.summarizeDropped()
	l.write(pending)
	if l.Err() != nil || l.Lost() != 1 {
		t.Fatalf("after the repair: error %v, %d lost", l.Err(), l.Lost())
	}
}
