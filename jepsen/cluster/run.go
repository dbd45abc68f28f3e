//go:build linux

package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
)

const (
	// subnets is the number of available subnets, and so the maximum number of concurrent runs.
	subnets = 128 << 8
	// runVariable is the prefix of the environment variable that marks the processes of a run.
	runVariable = "KVONCE_JEPSEN_RUN="
)

// run describes the resources to clean up when a run ends. The description is kept in a state file
// until the cleanup is complete.
type run struct {
	ID      string
	Backend Backend
	// The PID and Started fields identify the process that owns the run.
	PID     int
	Started uint64
	Nodes   int
	Subnet  int
	Dir     string
}

// stateDir returns the directory that holds one state file per run.
func stateDir() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("kvonce-jepsen-%d", os.Getuid()))
}

func (r *run) file() string { return filepath.Join(stateDir(), r.ID+".json") }

// envMarker returns the environment variable that marks every process of the run, in the form
// NAME=value.
func (r *run) envMarker() string {
	return fmt.Sprintf("%s%s-%d-%d", runVariable, r.ID, r.PID, r.Started)
}

// address returns the IP address of node i, or of the clients if i is 0.
func (r *run) address(i int) string {
	if r.Backend == Netns {
		return fmt.Sprintf("10.%d.%d.%d", 128+r.Subnet>>8, r.Subnet&0xff, 1+i)
	}
	return fmt.Sprintf("127.%d.%d.%d", 128+r.Subnet>>8, r.Subnet&0xff, 1+i)
}

// alive reports whether the process that owns the run still exists.
func (r *run) alive() bool {
	started, err := startTime(r.PID)
	return err == nil && started == r.Started
}

// lockRuns takes the file lock that serializes creating and cleaning up runs.
func lockRuns(ctx context.Context) (unlock func() error, err error) {
	if err := os.MkdirAll(stateDir(), 0o700); err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(stateDir(), "lock"))
	if _, err := lock.TryLockContext(ctx, 10*time.Millisecond); err != nil {
		return nil, fmt.Errorf("cluster: %s: %w", lock.Path(), err)
	}
	return lock.Unlock, nil
}

// sweep cleans up this user's runs whose owning process has died, and returns the remaining runs.
// The caller must hold the lock from lockRuns.
func sweep(ctx context.Context) (active []*run, err error) {
	files, err := filepath.Glob(filepath.Join(stateDir(), "*.json"))
	for _, name := range files {
		r, e := readRun(name)
		switch {
		case errors.Is(e, fs.ErrNotExist): // the run just finished
		case e != nil:
			err = errors.Join(err, e)
		case r.alive():
			active = append(active, r)
		default:
			err = errors.Join(err, r.remove(ctx))
		}
	}
	return active, err
}

func readRun(name string) (*run, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	r := &run{}
	if err := json.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("cluster: %s: %w", name, err)
	}
	if r.ID == "" || r.file() != name || r.Dir == "" {
		return nil, fmt.Errorf("cluster: %s is not a valid run record", name)
	}
	return r, nil
}

// CloseAll releases the resources of all clusters in this process. Call it just before exiting on a
// signal. It does not release the lock from lockRuns, so no new cluster can start until the process
// exits.
func CloseAll() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if _, err := lockRuns(ctx); err != nil {
		return err
	}
	active, err := sweep(ctx)
	for _, r := range active {
		if r.PID == os.Getpid() {
			err = errors.Join(err, r.remove(ctx))
		}
	}
	return err
}

// newRun cleans up dead runs and registers a new run on an unused subnet. The caller must hold the
// lock from lockRuns.
func newRun(ctx context.Context, c *Config) (r *run, err error) {
	active, err := sweep(ctx)
	if err != nil {
		return nil, err
	}
	r = &run{Backend: c.Backend, PID: os.Getpid(), Nodes: c.Nodes, Dir: c.Dir}
	if r.Started, err = startTime(r.PID); err != nil {
		return nil, err
	}
	if err := r.pickSubnet(active); err != nil {
		return nil, err
	}
	return r, r.write()
}

// pickSubnet picks a subnet that no active run uses, and derives the run's ID from that subnet.
func (r *run) pickSubnet(active []*run) error {
	taken := map[int]bool{}
	for _, other := range active {
		taken[other.Subnet] = true
	}
	for range 1000 {
		if r.Subnet = rand.IntN(subnets); !taken[r.Subnet] && !inUse(r.address(0)) {
			r.ID = fmt.Sprintf("%05d", r.Subnet)
			return nil
		}
	}
	return errors.New("cluster: no free addresses")
}

// inUse reports whether address is in the network of an existing interface. Loopback addresses are
// always considered free.
func inUse(address string) bool {
	ip := net.ParseIP(address)
	if ip.IsLoopback() {
		return false
	}
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return true
	}
	for _, a := range addresses {
		if network, ok := a.(*net.IPNet); ok && network.Contains(ip) {
			return true
		}
	}
	return false
}

func (r *run) write() error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := os.WriteFile(r.file()+".new", b, 0o600); err != nil {
		return err
	}
	return os.Rename(r.file()+".new", r.file())
}

// remove releases all resources of the run and deletes its state file. It is idempotent.
func (r *run) remove(ctx context.Context) error {
	err := errors.Join(killAll(ctx, r.envMarker()), unmountAll(r.Dir))
	if r.Backend == Netns {
		err = errors.Join(err, removeNamespaces(ctx, r))
	}
	if err != nil {
		return fmt.Errorf("removing run %s: %w", r.ID, err)
	}
	if err := os.Remove(r.file()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
