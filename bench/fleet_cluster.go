package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// fleetCluster is three nodes with TLS, authentication and an optional CPU limit.
type fleetCluster struct {
	cluster
	program, logs string
	encryption    encryption
	admin         fleetAdmin
	haproxy       *node

	starts [nodes]int
	down   [nodes]bool // killed or frozen
	cores  float64
	limits [nodes]cpuLimit
}

// start returns once authentication is enabled. The caller must close c even after an error.
func (c *fleetCluster) start(ctx context.Context, r fleetRun, o origin) error {
	c.cluster = cluster{system: systems[0], dir: filepath.Join(r.workspace, "data"), port: portsFrom(r.port),
		nodes: make([]*node, nodes)}
	c.program, c.logs, c.encryption = r.nodeProgram(o), r.logs, *r.encryption
	if o == fromEtcd {
		// Unlike etcd's default tokens, a JWT survives restarts. Any secret serves as the key of HS256,
		// which is the cheapest method to verify.
		c.system = systems[1].withFlags("--enable-pprof", "--bcrypt-cost=4",
			"--auth-token=jwt,sign-method=HS256,ttl=24h,priv-key="+c.encryption.key)
	}
	if err := os.Mkdir(c.dir, 0o700); err != nil {
		return err
	}
	for i := range nodes {
		c.endpoints = append(c.endpoints, c.port(i, 0))
		if err := c.startNode(i); err != nil {
			return err
		}
	}
	if err := c.enableAuth(ctx, o); err != nil {
		return c.withLog(err)
	}
	admin, err := c.open(c.endpoints, &c.encryption)
	if err == nil {
		c.admin = admin.(fleetAdmin)
	}
	return err
}

func (c *fleetCluster) enableAuth(ctx context.Context, o origin) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	anonymous, err := c.open(c.endpoints, &c.encryption)
	if err != nil {
		return err
	}
	defer anonymous.close()
	levels := map[origin]uint32{fromTree: fsm.FeatureLevel, fromRelease: released.Levels[released.Latest]}
	if level, ok := levels[o]; ok {
		if err := (&cluster{endpoints: c.endpoints, clients: []store{anonymous}}).awaitLevel(ctx, level); err != nil {
			return err
		}
	}
	c.encryption.token, err = anonymous.(fleetAdmin).enableAuth(ctx)
	return err
}

func (c *fleetCluster) dataDir(i int) string { return filepath.Join(c.dir, fmt.Sprint(i)) }

func (c *fleetCluster) startNode(i int) error {
	c.starts[i]++
	log := filepath.Join(c.logs, fmt.Sprintf("n%d-%d.log", i, c.starts[i]))
	n, err := startNode(c.program, c.flags(i, c.dataDir(i), c.port, &c.encryption), log)
	if err == nil {
		c.nodes[i], c.down[i] = n, false
		c.limits[i].set(n, c.cores)
	}
	return err
}

func (c *fleetCluster) stopNode(i int, signal syscall.Signal) error {
	defer c.limits[i].remove()
	c.down[i] = true
	process := c.nodes[i].cmd.Process
	defer time.AfterFunc(stallTimeout, func() { _ = process.Kill() }).Stop() // fails only after an exit
	return c.nodes[i].stop(signal)
}

func (c *fleetCluster) freezeNode(i int) error {
	c.limits[i].remove()
	c.down[i] = true
	return c.nodes[i].cmd.Process.Signal(syscall.SIGSTOP)
}

// limitCPU also applies to the nodes that start later. A limit of 0 means none.
func (c *fleetCluster) limitCPU(cores float64) {
	c.cores = cores
	for i, n := range c.nodes {
		if !c.down[i] {
			c.limits[i].set(n, cores)
		}
	}
}

// patiently repeats a request until it succeeds, without adding much load to a busy cluster.
func patiently(ctx context.Context, request func(context.Context) error) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := request(attempt)
		cancel()
		if err == nil || harness.Sleep(ctx, pollInterval) != nil {
			return err
		}
	}
}

func (c *fleetCluster) leader(ctx context.Context) (leader int, term uint64, err error) {
	err = patiently(ctx, func(ctx context.Context) error {
		failures := errors.New("there is no leader")
		for i, endpoint := range c.endpoints {
			if c.down[i] {
				continue
			}
			led, err := c.admin.leadingTerm(ctx, endpoint)
			if led > 0 {
				leader, term = i, led
				return nil
			}
			failures = errors.Join(failures, err)
		}
		return failures
	})
	return leader, term, err
}

// nodeMemory is in bytes. The live part is the heap and the stacks after a garbage collection.
type nodeMemory struct{ live, resident float64 }

var liveMemorySeries = regexp.MustCompile(`(?m)^# (?:HeapAlloc|Stack) = (\d+)`)

func (c *fleetCluster) memory(ctx context.Context) (used [nodes]nodeMemory, err error) {
	for i, n := range c.nodes {
		used[i].resident = peakResident(n.cmd.Process.Pid)
		connections, url := c.admin.profiler(c, i)
		profile, err := download(ctx, connections, url+"/debug/pprof/heap?gc=1&debug=1")
		connections.CloseIdleConnections()
		if err != nil {
			return used, err
		}
		used[i].live = sumOf(liveMemorySeries, profile)
	}
	return used, nil
}

// startHAProxy runs the configuration that kvonce ships, and returns its address for gRPC.
func (c *fleetCluster) startHAProxy(ctx context.Context) (address string, err error) {
	shipped, err := os.ReadFile("../deploy/haproxy.cfg")
	if err != nil {
		return "", err
	}
	address = c.port(0, 3)
	changes := []string{"127.0.0.1:8101", address, "127.0.0.1:8080", c.port(0, 4),
		"default-server ", "default-server check-ssl ca-file " + c.encryption.ca + " "}
	for i := range nodes {
		changes = append(changes, fmt.Sprint("127.0.0.1:", 4101+i), c.endpoints[i],
			fmt.Sprint("127.0.0.1:", 4301+i), c.port(i, c.httpService))
	}
	path := filepath.Join(c.logs, "haproxy.cfg")
	if err := os.WriteFile(path, []byte(strings.NewReplacer(changes...).Replace(string(shipped))), 0o600); err != nil {
		return "", err
	}
	process, err := startNode("haproxy", []string{"-db", "-f", path}, filepath.Join(c.logs, "haproxy.log"))
	if err != nil {
		return "", err
	}
	c.haproxy = process
	return address, patiently(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return fmt.Errorf("HAProxy did not start (-logs keeps its output): %w", err)
		}
		return conn.Close()
	})
}

func (c *fleetCluster) close() (err error) {
	if c.admin != nil {
		c.admin.close()
	}
	if c.haproxy != nil {
		err = c.haproxy.kill()
	}
	for i, n := range c.nodes {
		if n != nil {
			err = errors.Join(err, c.stopNode(i, syscall.SIGKILL))
		}
	}
	return errors.Join(err, os.RemoveAll(c.dir))
}
