//go:build linux

package scenario

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/lossfs"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// startTimeout limits cluster startup. settleTimeout limits everything after the last fault is
	// healed.
	startTimeout  = 40 * time.Second
	settleTimeout = 60 * time.Second
	// recoveryTimeout is how long the cluster has to recover after the last fault. Within this
	// time, a write, a read and one operation of each attempted kind must succeed.
	recoveryTimeout = 15 * time.Second
	// cooldown is how long the traffic continues after all faults are healed.
	cooldown = 1500 * time.Millisecond
)

// Options configures a run of a scenario.
type Options struct {
	// Binary is the path of kvnode, built with the "faults" tag, and with the race detector if the
	// scenario requires it.
	Binary string
	// Dir is the directory for data, logs and the schedule.
	Dir  string
	Seed uint64
	// Payments is the minimum number of payments that the "payments" scenario interrupts. Zero
	// means one payment of each kind.
	Payments int
	// Again lists the steps to replay from an earlier run with the same seed. All other steps are
	// skipped. The field is nil for a new run.
	Again []fault.Step
}

// Result holds the history and verdicts of a run.
type Result struct {
	Operations []history.Operation
	Events     []history.Event
	Basis      check.Basis
	Verdicts   []history.CheckerReport
	Backend    cluster.Backend
	Started    time.Time
	Seconds    float64
}

// ErrMissing means that this machine lacks something that the scenario requires.
var ErrMissing = errors.New("this machine cannot run the scenario")

// Start runs a scenario in an empty directory. An error is either ErrMissing or a failure of the
// harness; incorrect behavior of the cluster is reported in the verdicts. If ctx is cancelled,
// Start tears everything down immediately and checks nothing.
func (s *Scenario) Start(ctx context.Context, o Options) (*Result, error) {
	old, err := s.released(ctx, o.Dir)
	if err != nil {
		return nil, err
	}
	if old != "" {
		defer func() { _ = os.RemoveAll(filepath.Dir(old)) }() // leftover files are harmless
	}
	m := &harness{scenario: s, options: o, old: old, recorder: workload.NewRecorder()}
	began := time.Now()
	err = m.run(ctx)
	if ctx.Err() != nil {
		err = context.Cause(ctx) // errors after cancellation are meaningless
	}
	if err := errors.Join(err, m.close()); err != nil {
		return nil, err
	}
	result := &Result{Basis: m.basis(), Backend: m.cluster.Backend(), Started: began, Seconds: time.Since(began).Seconds()}
	result.Operations, result.Events = m.recorder.History()
	result.Verdicts = check.All(result.Operations, result.Events, result.Basis)
	return result, nil
}

// harness holds the cluster, recorder and other state of a run.
type harness struct {
	scenario     *Scenario
	options      Options
	recorder     *workload.Recorder
	cluster      *cluster.Cluster
	disks        map[string]*lossfs.FS
	schedule     *os.File
	old          string // path of the kvnode of the scenario's release, if it has one
	backup       *backupSetup
	balancer     *balancer
	conns        []*grpc.ClientConn
	environment  *fault.Env
	violations   []string // incorrect behavior that is not visible in the recorded operations
	memoryErr    error    // the result of watchMemory
	healedAt     int64    // when the last fault was healed
	firstFailure sync.Once
	trafficStart int64
	trafficEnd   int64
}

func (m *harness) run(ctx context.Context) error {
	if err := m.start(ctx); err != nil {
		return err
	}
	before, err := m.usage(ctx)
	if err != nil {
		return err
	}
	m.environment = m.env()
	watching, unwatch := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() { m.monitor(watching) })
	watch.Go(func() { m.memoryErr = m.watchMemory(watching) })
	watch.Go(func() { m.watchUsage(watching) })
	for _, n := range m.cluster.Nodes() {
		watch.Go(func() { m.watchReadiness(watching, n) })
		watch.Go(func() { m.watchArchive(watching, n) })
	}
	defer watch.Wait()
	defer unwatch()

	traffic, halt := context.WithCancel(ctx)
	defer halt()
	side, err := m.startBackground(traffic)
	if err != nil {
		halt()
		side.close()
		return err
	}
	pool, err := m.runFaults(ctx, traffic, halt, side)
	if ctx.Err() != nil {
		side.close()
		return errors.Join(err, pool.Close())
	}
	settling, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if err == nil && len(m.violations) == 0 {
		// On a busy machine, a real disk stall can stop a node after the last fault. The watcher
		// that is pinned to it could then not catch up.
		err = m.recordViolation(fault.Supervise(settling, m.environment))
	}
	if err == nil && len(m.violations) == 0 {
		if readErr := errors.Join(pool.Final(settling), side.finish(settling, m)); readErr != nil {
			m.saveGoroutines()
			m.violations = append(m.violations, readErr.Error())
		}
		err = m.recordViolation(recordDigests(settling, m.environment))
	}
	side.close()
	err = errors.Join(err, pool.Close(), m.closeConns())
	if err == nil && len(m.violations) == 0 {
		m.checkLeaks(settling, before)
	}
	return err
}

// runFaults starts the traffic, runs the scenario's faults, heals everything, and lets the traffic
// continue for the cooldown.
func (m *harness) runFaults(ctx, traffic context.Context, halt func(), side *background) (*workload.Pool, error) {
	run := &Run{Env: m.environment, Scenario: m.scenario, Seed: m.options.Seed, Payments: m.options.Payments, Today: m.options.Binary, Old: m.old, open: m.open}
	run.background, run.backup, run.balancer = side, m.backup, m.balancer
	pool := &workload.Pool{Recorder: m.recorder, Seed: m.options.Seed, Workers: cmp.Or(m.scenario.Workers, 4), Rate: cmp.Or(m.scenario.Rate, 100),
		Open: m.open, Nodes: len(m.cluster.Founders())}
	if m.scenario.NoErrors {
		pool.WriteTimeout = m.scenario.Gap
	}
	workloads := append(m.scenario.Workloads(run), workload.CopyCounters(m.scenario.Copiers+m.scenario.Idlers+m.scenario.Askers))
	done := make(chan error, 1)
	m.trafficStart = m.recorder.Now()
	go func() { done <- pool.Run(traffic, workloads...) }()
	copiers := m.startCopiers(traffic, run)
	workload.Sleep(ctx, time.Second)
	err := m.recordViolation(m.scenario.Steps(ctx, run))
	if ctx.Err() == nil {
		err = errors.Join(err, m.settle(ctx))
		workload.Sleep(ctx, cooldown)
	}
	m.trafficEnd = m.recorder.Now()
	halt()
	err = errors.Join(err, <-done)
	copiers.Wait()
	return pool, err
}

// recordViolation saves err for the verdict and returns nil if err is a Misbehaviour. Any other
// error is returned unchanged.
func (m *harness) recordViolation(err error) error {
	if err != nil && !errors.Is(err, context.Canceled) {
		m.saveGoroutines()
	}
	var violation *fault.Misbehaviour
	if !errors.As(err, &violation) {
		return err
	}
	m.violations = append(m.violations, err.Error())
	return nil
}

// saveGoroutines keeps the nodes' stacks at the first failure, before healing ends a hang.
func (m *harness) saveGoroutines() {
	m.firstFailure.Do(func() {
		for _, n := range m.cluster.Nodes() {
			if n.Running() {
				_ = n.SaveGoroutines(context.Background()) // the failure itself is what the run reports
			}
		}
	})
}

func (m *harness) env() *fault.Env {
	retired := map[string]bool{}
	for _, n := range m.cluster.Nodes()[len(m.cluster.Founders()):] {
		retired[n.ID()] = true
	}
	return &fault.Env{Cluster: m.cluster, Recorder: m.recorder, Disks: m.disks, Retired: retired, Random: rand.New(rand.NewPCG(m.options.Seed, 7)),
		Again:    m.options.Again,
		Schedule: func(s fault.Step) error { return json.NewEncoder(m.schedule).Encode(s) }}
}

// start sets up the directories, disks and network, and starts the nodes.
func (m *harness) start(ctx context.Context) (err error) {
	if err := os.MkdirAll(m.options.Dir, 0o700); err != nil {
		return err
	}
	if m.schedule, err = os.Create(filepath.Join(m.options.Dir, "schedule.jsonl")); err != nil {
		return err
	}
	flags := append([]string{shortTTLs}, m.scenario.Flags...)
	if m.scenario.Disks {
		flags = append([]string{"--disk-stall-timeout=" + fault.StallTimeout.String()}, flags...)
	}
	if d := m.scenario.Heartbeat; d > 0 {
		flags = append(flags, raftTimeoutFlags(d)...)
	}
	env := m.scenario.memoryLimit()
	if m.scenario.Race {
		// Reports must reach the log, whatever the caller's GORACE specifies. By default the detector
		// also sleeps for a second before each process exits.
		env = append(env, "GORACE=log_path=stderr atexit_sleep_ms=0")
	}
	if m.scenario.Backup {
		if m.backup, err = m.newBackupSetup(); err != nil {
			return err
		}
		flags, env = append(flags, m.backup.flags...), append(env, m.backup.bucket.Env()...)
	}
	first := m.options.Binary
	if m.scenario.Release != "" {
		first = m.old
	}
	// Use BoltDB on some nodes, so that both log stores are exposed to all faults.
	nodeFlags := map[string][]string{"n2": {"--log-store=boltdb"}, "n4": {"--log-store=boltdb"}}
	m.cluster, err = cluster.New(cluster.Config{Nodes: m.scenario.Nodes, Joining: m.scenario.Joining, Dir: m.options.Dir, Binary: first,
		Backend: m.scenario.Backend, Flags: flags, NodeFlags: nodeFlags, Env: env,
		ArchiveRecords: m.scenario.ArchiveRecords, LogPipes: m.scenario.Accidents})
	if err != nil {
		return err
	}
	if m.scenario.Backend == cluster.Netns && cluster.NetnsMissing() != "" {
		return fmt.Errorf("%w: %s", ErrMissing, cluster.NetnsMissing())
	}
	if err := m.cluster.Prepare(ctx); err != nil {
		return err
	}
	if err := errors.Join(m.mount(), m.connectPostings()); err != nil {
		return err
	}
	if m.scenario.Balanced {
		if m.balancer, err = newBalancer(m.cluster, filepath.Join(m.options.Dir, "certs")); err != nil {
			return err
		}
	}
	for _, n := range m.cluster.Founders() {
		if err := n.Start(); err != nil {
			return err
		}
		m.recorder.Event(history.Event{Type: history.Started, Node: n.ID()})
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if _, err = m.cluster.WaitReady(ctx); err != nil {
		m.saveGoroutines()
	}
	return err
}

// raftTimeoutFlags returns the flags that set the heartbeat, election and leader lease timeouts to
// d.
func raftTimeoutFlags(d time.Duration) []string {
	return []string{fmt.Sprintf("--heartbeat-timeout=%v", d), fmt.Sprintf("--election-timeout=%v", d), fmt.Sprintf("--leader-lease-timeout=%v", d)}
}

func (m *harness) mount() error {
	m.disks = map[string]*lossfs.FS{}
	if !m.scenario.Disks {
		return nil
	}
	for _, n := range m.cluster.Nodes() {
		backing := filepath.Join(n.Dir(), "disk")
		if err := errors.Join(os.MkdirAll(backing, 0o700), os.MkdirAll(n.DataDir(), 0o700)); err != nil {
			return err
		}
		d, err := lossfs.Mount(backing, n.DataDir())
		if errors.Is(err, lossfs.ErrNoFUSE) {
			return fmt.Errorf("%w: %w", ErrMissing, err)
		} else if err != nil {
			return err
		}
		m.disks[n.ID()] = d
	}
	return nil
}

// open opens a client. The pinned argument is the index of the only node that the client may use.
// If it is negative, the client uses all nodes.
func (m *harness) open(ctx context.Context, pinned int, options ...client.Option) (*client.Client, error) {
	all := append(m.cluster.ClientOptions(), client.WithLogger(quiet))
	if m.balancer != nil {
		all = append(m.balancer.clientOptions(pinned >= 0), client.WithLogger(quiet))
	} else if pinned >= 0 && !m.scenario.Unpinned {
		all = append(all, client.WithPinnedEndpoints(m.cluster.Nodes()[pinned].ClientAddress()))
	}
	return client.Open(ctx, append(all, options...)...)
}

// startCopiers starts the clients that use the raw protocol. Clients that are controlled by the
// scenario's steps are added to run.Askers.
func (m *harness) startCopiers(ctx context.Context, run *Run) *sync.WaitGroup {
	var wg sync.WaitGroup
	for i := range m.scenario.Copiers + m.scenario.Idlers + m.scenario.Askers {
		nodes := map[string]*grpc.ClientConn{}
		for _, n := range m.cluster.Nodes() {
			conn, err := grpc.NewClient(n.ProxyAddress(), grpc.WithTransportCredentials(insecure.NewCredentials()), cluster.WithToken())
			if err != nil {
				m.violations = append(m.violations, err.Error())
				continue
			}
			m.conns = append(m.conns, conn)
			nodes[n.ID()] = conn
		}
		c := &workload.Copier{Process: fmt.Sprint("copier", i), Key: workload.CopyKey(i), Recorder: m.recorder, Nodes: nodes}
		switch {
		case i < m.scenario.Copiers:
			wg.Go(func() { c.Run(ctx) })
		case i < m.scenario.Copiers+m.scenario.Idlers:
			wg.Go(func() { c.Idle(ctx) })
		default:
			run.Askers = append(run.Askers, c)
		}
	}
	return &wg
}

// closeConns closes the connections of the copiers.
func (m *harness) closeConns() (err error) {
	for _, conn := range m.conns {
		err = errors.Join(err, conn.Close())
	}
	m.conns = nil
	return err
}

// settle heals all faults and waits until all nodes are ready.
func (m *harness) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	err := m.recordViolation(fault.HealAll(ctx, m.environment))
	m.healedAt = m.recorder.Now()
	if err != nil {
		return err
	}
	if _, err := m.cluster.WaitReady(ctx); err != nil {
		m.saveGoroutines()
		m.violations = append(m.violations, "the cluster did not recover: "+err.Error())
	}
	return nil
}

// close stops everything and checks the logs. It unmounts the disks first, because tearing down the
// network also removes anything that is still mounted.
func (m *harness) close() (err error) {
	err = m.closeConns()
	if m.memoryErr != nil {
		m.violations = append(m.violations, m.memoryErr.Error())
	}
	if m.cluster != nil {
		err = errors.Join(err, m.unmount(), m.cluster.Close())
		for _, n := range m.cluster.Nodes() {
			m.violations = append(m.violations, m.forbiddenLogLines(n)...)
		}
	}
	if m.backup != nil {
		m.backup.bucket.Close()
	}
	if m.schedule != nil {
		err = errors.Join(err, m.schedule.Close())
	}
	return err
}

func (m *harness) unmount() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
	defer cancel()
	for _, n := range m.cluster.Nodes() {
		d := m.disks[n.ID()]
		if d == nil {
			continue
		}
		d.DelaySync(0)
		_, killErr := n.Kill(ctx)
		err = errors.Join(err, killErr)
		if unmountErr := d.Unmount(); unmountErr != nil && !errors.Is(unmountErr, lossfs.ErrBusy) {
			err = errors.Join(err, unmountErr)
		}
	}
	return err
}

// basis returns the inputs that the checkers need in addition to the history.
func (m *harness) basis() check.Basis {
	windows := []check.Window{{Name: "after the last fault", From: m.healedAt, Recovery: recoveryTimeout}}
	if m.scenario.Gap > 0 {
		windows = append(windows, check.Window{Name: "the whole run", From: m.trafficStart, To: m.trafficEnd, Gap: m.scenario.Gap, NoErrors: m.scenario.NoErrors})
	}
	b := check.Basis{Windows: windows, Expect: m.scenario.Expect, Heartbeat: m.scenario.Heartbeat, ProcessFailures: m.violations,
		Steady: m.scenario.Steady}
	if m.scenario.Accidents {
		b.Accidents, b.Excused = true, excusedActions
	}
	return b
}
