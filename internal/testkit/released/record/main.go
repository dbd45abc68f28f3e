// Command record saves the last release's public interface and sample data in testdata, next to the
// data of the earlier releases. This package's tests check that the current version is compatible
// with all of it. Run the command after each release:
//
//	go run ./internal/testkit/released/record
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// interfaceFile is in testdata, and holds the last release's public interface, one item per line.
// To remove an item on purpose, delete its line, and give users an upgrade step in the changelog.
const interfaceFile = "interface.txt"

// File names in the directory of a recorded version.
const (
	stateFile  = "state.json"
	dataFile   = "data.zip"
	backupFile = "backup" // stored inside the dataFile archive
)

// recordDir returns the directory that holds a version's recording, relative to this package.
func recordDir(version string) string { return filepath.Join("testdata", version[:7]) }

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer cancel()
	var err error
	if len(os.Args) == 4 { // The recordVersion function started this process in a release's source tree.
		err = record(ctx, released.Programs{Node: os.Args[1], Client: os.Args[2]}, os.Args[3])
	} else {
		err = recordLatest(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "record:", err)
		os.Exit(1)
	}
}

// recordLatest never replaces a recording, because tests rely on the bytes that were committed.
// To record a release again, delete its directory.
func recordLatest(ctx context.Context) error {
	releasedDir, err := filepath.Abs("internal/testkit/released")
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(releasedDir, "record", recordDir(released.Latest), dataFile)); err == nil {
		return nil
	}
	return recordVersion(ctx, released.Latest, releasedDir)
}

// recordVersion runs this program inside the source tree of a version, so that the recording uses
// the client library and the protocol of that version. releasedDir is the current
// internal/testkit/released directory, which contains this program.
func recordVersion(ctx context.Context, version, releasedDir string) (err error) {
	dir, err := os.MkdirTemp("", "kvonce-record-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	programs, err := released.Build(ctx, version, dir)
	if err != nil {
		return err
	}
	source := filepath.Join(dir, "source")
	if err := os.Mkdir(source, 0o700); err != nil {
		return err
	}
	if err := released.Source(ctx, version, source); err != nil {
		return err
	}
	target := filepath.Join(source, "internal", "testkit", "released")
	if err := errors.Join(os.RemoveAll(target), os.CopyFS(target, os.DirFS(releasedDir))); err != nil {
		return err
	}
	out := filepath.Join(releasedDir, "record", recordDir(version))
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "go", "run", "-C", source, "-trimpath", "./internal/testkit/released/record", programs.Node, programs.Client, out)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

// record runs the given programs, and saves their public interface and sample data; see save.
func record(ctx context.Context, programs released.Programs, out string) (err error) {
	dir, err := os.MkdirTemp("", "kvonce-record-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	n, err := start(ctx, programs, filepath.Join(dir, "node"))
	if err != nil {
		return err
	}
	defer func() { _ = n.stop() }() // The node has already been stopped, unless an earlier step failed.
	if err := n.await(ctx, "GET /metrics", atLeastLevel(fsm.FeatureLevel)); err != nil {
		return err
	}
	items, err := n.publicInterface(ctx)
	if err != nil {
		return err
	}
	s, err := n.writeRemainingData(ctx, dir)
	if err != nil {
		return err
	}
	if err := n.stop(); err != nil {
		return err
	}
	if err := errors.Join(recordContinuousBackups(ctx, programs, dir, s), n.recordSavedFlags(ctx, dir)); err != nil {
		return err
	}
	return save(out, dir, s, items)
}

// save writes the data in dir and its state to the output directory, and replaces the interface.
func save(out, dir string, s *recordedState, items []string) error {
	text, err := json.MarshalIndent(s, "", "\t")
	if err != nil {
		return err
	}
	return errors.Join(
		os.WriteFile(filepath.Join(filepath.Dir(out), interfaceFile), []byte(strings.Join(items, "\n")+"\n"), 0o644),
		os.WriteFile(filepath.Join(out, stateFile), append(text, '\n'), 0o644),
		pack(dir, filepath.Join(out, dataFile)))
}

var levelMetric = regexp.MustCompile(`(?m)^kvonce_feature_level (\d+)$`)

// atLeastLevel returns a predicate that accepts the metrics of a node that has reached a level.
func atLeastLevel(level uint32) func(result) bool {
	return func(metrics result) bool {
		match := levelMetric.FindStringSubmatch(metrics.Text)
		if match == nil {
			return false
		}
		reached, err := strconv.ParseUint(match[1], 10, 32)
		return err == nil && uint32(reached) >= level
	}
}
