package durable

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"time"
)

// abandonedAfter is how long a temporary file must be unchanged before it counts as left by a
// crash. If its writer is alive after all, Commit fails and the target stays intact.
const abandonedAfter = time.Hour

var temporaryPattern = regexp.MustCompile(`^(.+)\.[0-9a-f]{16}\.tmp$`)

// temporaryName differs on every call, so that concurrent writers never share a file.
func temporaryName(target string) string { return fmt.Sprintf("%s.%016x.tmp", target, rand.Uint64()) }

// Target returns the name that a temporary file of Create is to replace, or "" for any other file.
func Target(name string) string {
	if m := temporaryPattern.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// removeAbandoned removes temporary files of target that crashed writers left behind. It only frees
// space, so its errors must not fail a write.
func removeAbandoned(target string) {
	dir, base := filepath.Dir(target), filepath.Base(target)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if Target(e.Name()) != base {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
			_ = os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}
