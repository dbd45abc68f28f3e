//go:build linux

package cluster

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Glob patterns for the parts of the archive, relative to the data directory.
const (
	// ArchiveDir is the only database below feature level 5. Its name is a prefix of all other parts.
	ArchiveDir         = "raft/archive"
	ArchiveGenerations = ArchiveDir + ".[0-9]*"
	ArchiveCatalog     = ArchiveDir + ".catalog"
	ArchiveIncoming    = ArchiveDir + ".incoming"
	WholeArchive       = ArchiveDir + "*"
)

// Glob returns the paths that match any of the patterns. Both are relative to the data directory.
func (n *Node) Glob(patterns ...string) (paths []string) {
	for _, pattern := range patterns {
		found, _ := fs.Glob(os.DirFS(n.DataDir()), pattern) // fails only for a malformed pattern
		paths = append(paths, found...)
	}
	return paths
}

// ArchiveBatch returns the node's archiving threshold. A generation holds at least ten such batches.
func (n *Node) ArchiveBatch() int {
	all := n.cluster.config.ArchiveRecords
	return all[(n.number-1)%len(all)]
}

// archiveThreshold returns the environment variable that sets the node's archiving threshold.
func (n *Node) archiveThreshold() string {
	return fmt.Sprint("KVNODE_ARCHIVE_RECORDS=", n.ArchiveBatch())
}

// ArchivedRecords returns how many live records the node has archived.
func (n *Node) ArchivedRecords(ctx context.Context) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, detailsTimeout)
	defer cancel()
	return n.Metric(ctx, "kvonce_archive_records")
}

// HasArchived reports whether the node responds and has live archived records.
func (n *Node) HasArchived(ctx context.Context) bool {
	records, err := n.ArchivedRecords(ctx)
	return err == nil && records > 0
}

// archiveUsage returns the resources of the archive's current generations. It excludes deleted files
// and directories, so anything that outlives its table or generation is still detected as a leak.
func (n *Node) archiveUsage() Usage {
	const goroutinesPerDatabase = 3
	u := Usage{Goroutines: goroutinesPerDatabase * len(n.Glob(ArchiveGenerations))}
	// Glob cannot fail, because the pattern is valid.
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.State().PID))
	for _, link := range links {
		target, _ := os.Readlink(link) // the file may have been closed
		if strings.Contains(target, ArchiveDir) && !strings.HasSuffix(target, " (deleted)") {
			u.Files++
		}
	}
	return u
}

// DataBytes returns the size of all files in the data directory.
func (n *Node) DataBytes() int64 { return treeBytes(n.DataDir()) }

// ArchiveBytes returns the size of the archive's files.
func (n *Node) ArchiveBytes() (total int64) {
	for _, part := range n.Glob(WholeArchive) {
		total += treeBytes(filepath.Join(n.DataDir(), part))
	}
	return total
}

// treeBytes returns the total size of the files under dir. It ignores errors, because a running
// node may remove files at any time.
func treeBytes(dir string) (total int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			total += info.Size()
		}
		return nil
	})
	return total
}
