package durable

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"time"
)

// abandonedAfter is how long a temporary file must be unchanged before it is considered a leftover
// from a crash. If the file's writer is in fact still running, its Commit fails and the target
// stays intact.
const abandonedAfter = time.Hour

var temporaryPattern = regexp.MustCompile(`^(.+)\.[0-9a-f]{16}\.tmp$`)

// temporaryName returns a different name on every call, so that concurrent writers never share a
// file.
func temporaryName(target string) string { return fmt.Sprintf("%s.%016x.tmp", target, rand.Uint64()) }

// Target returns the name of the file that a temporary file will replace. It returns "" if name is
// not a temporary file from [Create].
func Target(name string) string {
	if m := temporaryPattern.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// removeAbandoned removes the temporary files that crashed writers left behind for the given
// target. It ignores errors, because it only frees space and must not cause a write to fail.
func removeAbandoned(target string) {
	dir, base := filepath.Dir(target), filepath.Base(target)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if Target(e.Name()) == base {
			RemoveIfAbandoned(dir, e)
		}
	}
}

// RemoveIfAbandoned removes a temporary file in dir if it has been unchanged for an hour.
func RemoveIfAbandoned(dir string, file os.DirEntry) {
	if info, err := file.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
		_ = os.Remove(filepath.Join(dir, file.Name()))
	}
}
