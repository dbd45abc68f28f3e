package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

const megabyte = 1e6

func readProc(n *localcluster.Node, file string) (string, error) {
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(n.State().PID), file))
	return string(b), err
}

// cpuSeconds returns the user and system time of the node's current process.
func cpuSeconds(n *localcluster.Node) (float64, error) {
	const (
		ticksPerSecond = 100 // USER_HZ
		userTimeField  = 11  // counted from the field after the command name; system time follows
	)
	stat, err := readProc(n, "stat")
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	var user, system float64
	_, err = fmt.Sscan(strings.Join(fields[userTimeField:], " "), &user, &system)
	return (user + system) / ticksPerSecond, err
}

func currentRSS(n *localcluster.Node) (float64, error) { return memoryField(n, "VmRSS:") }

func peakRSS(n *localcluster.Node) (float64, error) { return memoryField(n, "VmHWM:") }

func memoryField(n *localcluster.Node, name string) (float64, error) {
	status, err := readProc(n, "status")
	if err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(status, name)
	var kib float64
	_, err = fmt.Sscan(value, &kib)
	return kib * 1024, err
}

func dataDirBytes(n *localcluster.Node) (float64, error) { return diskUsage(n.DataDir()) }

// archiveBytes returns the space of all generations. A running node can drop one at any time.
func archiveBytes(n *localcluster.Node) (total float64, err error) {
	paths, err := filepath.Glob(filepath.Join(n.DataDir(), "raft", "archive*"))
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
		return fmt.Errorf("--dir %s: %w", dir, err)
	}
	if free := float64(stat.Bavail) * float64(stat.Bsize); free < float64(needed) {
		return fmt.Errorf("%s has %.1f GB free, but the run may need %.1f GB; lower --records or use another --dir",
			dir, free/1e9, float64(needed)/1e9)
	}
	return nil
}
