//go:build linux

package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
)

// Backend selects how the network between the nodes is implemented.
type Backend string

// The network backends. Auto selects Netns if this machine supports it, and Loopback otherwise.
const (
	Auto     Backend = "auto"
	Netns    Backend = "netns"
	Loopback Backend = "loopback"
)

// resolve returns the backend to use, which is either Netns or Loopback.
func (b Backend) resolve() Backend {
	if b != Auto && b != "" {
		return b
	}
	if NetnsMissing() == "" {
		return Netns
	}
	return Loopback
}

// NetnsMissing returns the reason why the Netns backend cannot be used on this machine, or "" if it
// can be used. It tries the required commands in temporary namespaces, because the root user in a
// container may have the programs but lack the permission to use them.
var NetnsMissing = sync.OnceValue(func() string {
	if os.Geteuid() != 0 {
		return "network namespaces require root"
	}
	for _, probe := range []string{
		"mount --bind /run /run", // The ip command uses a bind mount to name a namespace.
		"ip link add type bridge",
		"nft add table inet trial",
		"tc qdisc add dev lo root tbf rate 1mbit burst 32kb latency 1s",
	} {
		words := strings.Fields(probe)
		cmd := exec.Command(words[0], words[1:]...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Sprintf("network namespaces: %s: %v %s", probe, err, bytes.TrimSpace(out))
		}
	}
	return ""
})

// Config configures a cluster.
type Config struct {
	// Nodes is the number of nodes, from 1 to 9. The default is 3. Their IDs are n1, n2 and so on.
	Nodes int
	// Joining is the number of nodes that are not initial members. These are the nodes with the
	// highest numbers. When started, they wait to be added to the cluster.
	Joining int
	// Dir holds each node's data and log. Closing the cluster keeps the directory, but unmounts
	// everything mounted inside it.
	Dir string
	// Binary is the path of kvnode. Use (*Node).SetBinary to override it for one node.
	Binary string
	// Backend is the network backend. The default is Auto.
	Backend Backend
	// Flags are passed to every node after DefaultFlags, so they override the defaults.
	Flags []string
	// NodeFlags holds additional flags by node ID. They are passed after Flags.
	NodeFlags map[string][]string
	// Env holds additional environment variables for every node.
	Env []string
	// ArchiveRecords lists archiving thresholds, which are assigned to the nodes round-robin. The
	// default thresholds are tiny and differ between nodes, so that even a short run archives
	// records and no two members archive the same set of records.
	ArchiveRecords []int
	// LogPipes makes the nodes log to pipes instead of files; see (*Node).StallLog.
	LogPipes bool
}

// DefaultFlags returns kvnode flags that make elections and snapshots frequent.
func DefaultFlags() []string {
	return []string{
		"--heartbeat-timeout=300ms", "--election-timeout=300ms", "--leader-lease-timeout=250ms",
		"--snapshot-entries=500", "--trailing-entries=200",
	}
}

// applyDefaults fills in unset fields and validates the configuration.
func (c *Config) applyDefaults() error {
	if c.Nodes == 0 {
		c.Nodes = 3
	}
	if len(c.ArchiveRecords) == 0 {
		c.ArchiveRecords = []int{3, 20, 8, 1, 13}
	}
	c.Backend = c.Backend.resolve()
	switch {
	case c.Dir == "":
		return errors.New("cluster: no directory is configured")
	case c.Backend != Netns && c.Backend != Loopback:
		return fmt.Errorf("cluster: unknown backend %q", c.Backend)
	}
	return nil
}
