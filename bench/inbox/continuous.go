package inbox

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/jepsen/bucket"
)

// measureBackup measures the continuous backup. The loaded cluster comes first, because Linux
// counts this process's peak memory into that of a child, and the later parts keep their stores in
// memory.
func (b *benchmark) measureBackup(ctx context.Context) error {
	if b.selected("replay") {
		if err := b.withLoadedCluster(ctx, b.measureReplay); err != nil {
			return fmt.Errorf("replay: %w", err)
		}
	}
	if b.selected("loss") {
		if err := b.measureLoss(ctx); err != nil {
			return fmt.Errorf("loss: %w", err)
		}
	}
	if b.selected("shipping") {
		if err := b.measureShipping(ctx); err != nil {
			return fmt.Errorf("shipping: %w", err)
		}
	}
	return nil
}

// backupStore is the location of one cluster's continuous backup.
type backupStore struct {
	*benchmark
	location string
	env      []string
}

// startShipping starts an empty cluster that ships to a bucket, and waits for the first base. The
// caller must close the cluster.
func (b *benchmark) startShipping(ctx context.Context, to *bucket.Bucket, slot int) (*cluster.Cluster, backupStore, error) {
	s := backupStore{b, to.Location(), to.Env()}
	config := b.clusterConfig().InSlot(slot)
	config.Env = append(config.Env, s.env...)
	config.Flags = []string{"--backup-to=" + s.location}
	c, err := cluster.Start(ctx, config)
	if err != nil {
		return nil, s, err
	}
	if _, err := s.awaitIndex(ctx, c, 1); err != nil {
		return nil, s, errors.Join(c.WithLogs(err), c.Close())
	}
	return c, s, nil
}

// kvnode runs a kvnode command, and copies its standard error to progress.
func (s backupStore) kvnode(ctx context.Context, progress io.Writer, args ...string) ([]byte, *os.ProcessState, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program.Kvnode.Path(s.Bin), args...)
	cmd.Env, cmd.Stderr = append([]string{}, s.env...), io.MultiWriter(&stderr, progress)
	out, err := cmd.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("kvnode %s: %w\n%s", args[0], err, &stderr)
	}
	return out, cmd.ProcessState, nil
}

// backupListing is the part of "kvnode backup list" that the benchmark uses.
type backupListing struct {
	Bases  []struct{ Index uint64 }
	Ranges []struct{ To struct{ Index uint64 } }
}

// awaitIndex waits until the store can restore a log entry.
func (s backupStore) awaitIndex(ctx context.Context, c *cluster.Cluster, index uint64) (l backupListing, err error) {
	const interval = 200 * time.Millisecond // each attempt starts a process
	err = c.Poll(ctx, func(ctx context.Context) error {
		var listed struct{ Clusters []backupListing }
		out, _, err := s.kvnode(ctx, io.Discard, "backup", "list", s.location, "--output=json")
		if err == nil {
			err = json.Unmarshal(out, &listed)
		}
		for _, l = range listed.Clusters {
			if n := len(l.Ranges); n > 0 && l.Ranges[n-1].To.Index >= index {
				return nil
			}
		}
		return errors.Join(fmt.Errorf("the backup lacks entry %d", index), err, harness.Sleep(ctx, interval))
	})
	return l, err
}

// restoredPoint is the result of restoring one node.
type restoredPoint struct {
	index   uint64
	elapsed time.Duration
	peakRSS float64
}

var restoredIndex = regexp.MustCompile(`(?m)^index +(\d+)$`)

// restore restores a node into a temporary directory, under a name that keeps it from looking for
// the old nodes. It never starts that node.
func (s backupStore) restore(ctx context.Context, flags ...string) (p restoredPoint, err error) {
	dir := filepath.Join(s.Dir, "restored")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	start := time.Now()
	out, state, err := s.kvnode(ctx, log.Writer(), append([]string{"restore", s.location, "--id=n1", "--data-dir=" + dir,
		"--initial-cluster=n1=127.0.0.1:1", "--cluster-name=restored"}, flags...)...)
	if err != nil {
		return p, err
	}
	p.elapsed, p.peakRSS = time.Since(start), peakRSSOf(state)
	match := restoredIndex.FindSubmatch(out)
	if match == nil {
		return p, fmt.Errorf("kvnode restore printed no index:\n%s", out)
	}
	p.index, err = strconv.ParseUint(string(match[1]), 10, 64)
	return p, err
}
