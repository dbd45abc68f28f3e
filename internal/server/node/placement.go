package node

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	placementInterval = time.Minute
	// placementRestFactor limits the share of time spent on adding up a large backup directory.
	placementRestFactor = 100
)

// watchPlacement measures what shares this node's machine and disk, until ctx is cancelled.
func (n *Node) watchPlacement(ctx context.Context) {
	for {
		start := time.Now()
		n.placement.Store(measurePlacement(ctx, &n.config))
		select {
		case <-time.After(max(placementInterval, placementRestFactor*time.Since(start))):
		case <-ctx.Done():
			return
		}
	}
}

// lastPlacement returns a copy of the latest measurement, or nil if there is none yet.
func (n *Node) lastPlacement() *kvoncev1.Sizing { return proto.CloneOf(n.placement.Load()) }

func measurePlacement(ctx context.Context, c *Config) *kvoncev1.Sizing {
	out := &kvoncev1.Sizing{HostId: hostID()}
	out.HostMemoryBytes, _ = memlimit.FromSystem() // 0 means unknown
	device, known := deviceOf(c.DataDir)
	if known && out.HostId != "" {
		out.DiskId = fmt.Sprintf("%s-%x", out.HostId, device)
	}
	local := func(dir string) bool {
		if dir == "" {
			return false
		}
		other, ok := deviceOf(dir)
		return !known || !ok || other == device // if in doubt, reserve the space
	}
	if local(c.Backups.Dir) {
		out.LocalBackupFiles = uint64(c.Backups.Keep) + 1 // the oldest is deleted after the next is written
		out.LocalBackupBytes = directoryBytes(ctx, c.Backups.Dir, c.DataDir)
	}
	if dir := c.ContinuousBackup.directory(); local(dir) {
		out.LocalBackupRetentionMs = uint64(c.ContinuousBackup.Retention.Milliseconds())
		// One directory may contain the other, so a sum could count files twice.
		out.LocalBackupBytes = max(out.LocalBackupBytes, directoryBytes(ctx, dir, c.DataDir))
	}
	return out
}

// hostID is equal for all processes and containers on one Linux kernel, and empty on other systems.
func hostID() string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(id)
	return fmt.Sprintf("%x", sum[:8])
}

// deviceOf identifies the file system that holds a path, or will hold it once it is created.
func deviceOf(path string) (device uint64, ok bool) {
	for {
		info, err := os.Stat(path)
		if err == nil {
			return deviceNumber(info)
		}
		if !os.IsNotExist(err) || filepath.Dir(path) == path {
			return 0, false
		}
		path = filepath.Dir(path)
	}
}

// directoryBytes adds up the files under dir, except for those in the data directory. It skips
// what it cannot read.
func directoryBytes(ctx context.Context, dir, dataDir string) (total uint64) {
	data, _ := os.Stat(dataDir)
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return ctx.Err()
		}
		switch info, err := entry.Info(); {
		case err != nil:
		case os.SameFile(info, data):
			return filepath.SkipDir
		case info.Mode().IsRegular():
			total += uint64(info.Size())
		}
		return ctx.Err()
	})
	return total
}
