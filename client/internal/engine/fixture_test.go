package engine

import (
	"path/filepath"
	"testing"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func journalPath(t testing.TB) string { return filepath.Join(t.TempDir(), "journal") }

func incrementOf(key string, delta int64) *kvoncev1.Command {
	increment := &kvoncev1.Increment{Key: []byte(key), Delta: delta}
	return &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: increment}}
}
