package inbox

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/table"
)

const megabyte = 1e6

// gauge reads one quantity of a node.
type gauge func(c *cluster.Cluster, node int) (float64, error)

func perNode(c *cluster.Cluster, read gauge) (values table.Series, err error) {
	for node := range c.Nodes {
		v, err := read(c, node)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w", cluster.NodeID(node), err)
		}
		values = append(values, v)
	}
	return values, nil
}

func cpuSeconds(c *cluster.Cluster, node int) (float64, error) {
	used, err := c.Nodes[node].CPUTime()
	return used.Seconds(), err
}

func currentRSS(c *cluster.Cluster, node int) (float64, error) { return c.Nodes[node].Resident(), nil }

func peakRSS(c *cluster.Cluster, node int) (float64, error) { return c.Nodes[node].PeakResident(), nil }

func dataDirBytes(c *cluster.Cluster, node int) (float64, error) { return diskUsage(c.DataDir(node)) }

func archiveBytes(c *cluster.Cluster, node int) (float64, error) {
	return archiveUsage(c.DataDir(node))
}

// archiveUsage returns the space of all generations. A running node can drop one at any time.
func archiveUsage(dataDir string) (total float64, err error) {
	paths, err := filepath.Glob(filepath.Join(dataDir, "raft", "archive*"))
	for _, path := range paths {
		size, err := diskUsage(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		total += size
	}
	return total, err
}

// diskUsage returns the space that is allocated to the files in a directory tree.
func diskUsage(dir string) (total float64, err error) {
	const blockBytes = 512
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if err == nil {
			total += float64(info.Sys().(*syscall.Stat_t).Blocks * blockBytes)
		} else if path != dir && errors.Is(err, fs.ErrNotExist) {
			return nil // a running node can delete files during the walk
		}
		return err
	})
	return total, err
}

func requireFreeSpace(dir string, needed int64) error {
	var stat syscall.Statfs_t
	if err := syscall.Statfs(dir, &stat); err != nil {
		return fmt.Errorf("-dir %s: %w", dir, err)
	}
	if free := float64(stat.Bavail) * float64(stat.Bsize); free < float64(needed) {
		return fmt.Errorf("%s has %.1f GB free, but the run may need %.1f GB; lower -records or use another -dir",
			dir, free/1e9, float64(needed)/1e9)
	}
	return nil
}
