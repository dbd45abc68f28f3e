package localcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gofrs/flock"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// File names within the data directory of a cluster.
const (
	stateFile = "local.json"
	lockFile  = "local.lock"
	logFile   = "log" // in each node's subdirectory
)

// stateFormat is the version of the state file.
const stateFormat = 1

var (
	// ErrInUse means that another process has locked the data directory.
	ErrInUse = errors.New("data directory in use")
	// ErrDiffers means that the data directory was created with different parameters.
	ErrDiffers = errors.New("the data directory was created with different flags")
	// ErrLayout means that the data directory does not belong to a local cluster, or has an
	// unsupported format version.
	ErrLayout = errors.New("not a valid data directory for kvnode local")
)

// state is the content of the state file: the parameters that must not change for a data directory.
type state struct {
	Format   int `json:"format"`
	Nodes    int `json:"nodes"`
	BasePort int `json:"base_port"`
}

// dataDir is an open cluster data directory, locked for the life of the process.
type dataDir struct {
	dir     string
	lock    *flock.Flock
	hasData bool // the directory has data from a previous run
}

// openDataDir locks the directory, then checks its state file against c or creates one.
func openDataDir(c *Config) (*dataDir, error) {
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	f := &dataDir{dir: c.DataDir, lock: flock.New(filepath.Join(c.DataDir, lockFile))}
	if err := f.takeLock(); err != nil {
		return nil, err
	}
	if err := f.readState(c); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// takeLock locks the directory without blocking. If it is already locked, the error names the
// process that holds the lock.
func (f *dataDir) takeLock() error {
	name := filepath.Join(f.dir, lockFile)
	got, err := f.lock.TryLock()
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if !got {
		owner, _ := os.ReadFile(name) // best effort; only used in the error message
		return fmt.Errorf("%w: %s is locked by process %s", ErrInUse, f.dir, strings.TrimSpace(string(owner)))
	}
	return os.WriteFile(name, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600)
}

func (f *dataDir) readState(c *Config) error {
	b, err := os.ReadFile(filepath.Join(f.dir, stateFile))
	if errors.Is(err, os.ErrNotExist) {
		return f.newState(c)
	}
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil || s.Format != stateFormat {
		return fmt.Errorf("%w: %s in %s is corrupt or has an unsupported format", ErrLayout, stateFile, f.dir)
	}
	entries, err := os.ReadDir(f.dir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if !slices.ContainsFunc(entries, fs.DirEntry.IsDir) {
		return f.newState(c) // no node ever started, for example because a port was in use
	}
	switch {
	case s.Nodes != c.Nodes:
		return fmt.Errorf("%w: %s has %d nodes, not %d; use --nodes %d or another --data-dir", ErrDiffers, f.dir, s.Nodes, c.Nodes, s.Nodes)
	case s.BasePort != c.BasePort:
		return fmt.Errorf("%w: %s has base port %d, not %d; use --base-port %d or another --data-dir",
			ErrDiffers, f.dir, s.BasePort, c.BasePort, s.BasePort)
	}
	f.hasData = true
	return nil
}

// newState writes the state file for a new cluster. It fails if the directory already contains node
// data, because a local cluster with data always has a state file.
func (f *dataDir) newState(c *Config) error {
	for _, name := range []string{"node.json", filepath.Join(nodeID(1), "node.json")} {
		if _, err := os.Stat(filepath.Join(f.dir, name)); err == nil {
			return fmt.Errorf("%w: found %s in %s, but no %s", ErrLayout, name, f.dir, stateFile)
		}
	}
	b, err := json.Marshal(state{Format: stateFormat, Nodes: c.Nodes, BasePort: c.BasePort})
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(f.dir, stateFile), append(b, '\n'))
}

// Close unlocks the directory.
func (f *dataDir) Close() error { return f.lock.Unlock() }
