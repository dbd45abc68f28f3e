package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// Minimum values for the flags of kvnode local.
const (
	minRestartDelay = 10 * time.Millisecond
	minKillEvery    = time.Second
)

// notReadyInterval is how often kvnode local reports why the cluster is not ready yet.
const notReadyInterval = 10 * time.Second

// localOptions holds the flags of kvnode local.
type localOptions struct {
	nodes, basePort         int
	dataDir                 string
	restartDelay, killEvery time.Duration
	secure                  bool
}

func (o *localOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode local")
	fs.IntVar(&o.nodes, "nodes", 3, "`number` of nodes, 1 to 9")
	fs.IntVar(&o.basePort, "base-port", 4100, "base `port` from which the nodes' ports are numbered")
	fs.StringVar(&o.dataDir, "data-dir", "./"+localcluster.DefaultDataDir, "`directory` for the data and logs of all nodes")
	fs.BoolVar(&o.secure, "secure", false, "generate certificates and require TLS, now and on later starts")
	fs.DurationVar(&o.restartDelay, "restart-delay", time.Second, "delay before restarting a node, 10ms to 30s")
	fs.DurationVar(&o.killEvery, "kill-leader-every", 0,
		"send SIGKILL to the leader at this interval, once all nodes have caught up; at least 1s, or 0 to disable")
	return fs
}

// config validates the flags and returns the local cluster's configuration.
func (o *localOptions) config(nodeFlags []string, caFile string, log io.Writer) (localcluster.Config, error) {
	binary, err := os.Executable()
	if err != nil {
		return localcluster.Config{}, err
	}
	if o.restartDelay < minRestartDelay {
		return localcluster.Config{}, usagef("--restart-delay is %v, must be %v to 30s", o.restartDelay, minRestartDelay)
	}
	if o.killEvery != 0 && o.killEvery < minKillEvery {
		return localcluster.Config{}, usagef("--kill-leader-every is %v, must be 0 or at least %v", o.killEvery, minKillEvery)
	}
	if o.secure && caFile != "" {
		return localcluster.Config{}, usagef("--secure generates its own certificates; omit --tls-cert, --tls-key and --tls-ca")
	}
	c := localcluster.Config{Binary: binary, Nodes: o.nodes, BasePort: o.basePort, DataDir: o.dataDir, Flags: nodeFlags,
		RestartDelay: o.restartDelay, Log: log, Secure: o.secure, Authority: caFile}
	if err := c.Validate(); err != nil {
		return c, &usageError{err}
	}
	return c, nil
}

// runLocal runs a local cluster with one process per node.
func (m *Main) runLocal(ctx context.Context, args []string) error {
	var o localOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"local"})
	} else if err != nil {
		return err
	}
	dash := fs.ArgsLenAtDash()
	if dash > 0 || (dash < 0 && fs.NArg() > 0) {
		return usagef("unexpected argument %q; node flags go after --", fs.Arg(0))
	}
	nodeFlags, caFile, err := forwardedFlags(fs.Args(), m.Env)
	if err != nil {
		return err
	}
	config, err := o.config(nodeFlags, caFile, m.out)
	if err != nil {
		return err
	}
	cluster, err := localcluster.New(config)
	if err != nil {
		return &usageError{err}
	}
	// A terminal or pipe that stops reading must not keep the nodes from being restarted or stopped.
	output := nonblock.NewLog(m.Stdout)
	m.out.Writer = output
	m.out.Printf("starting a %d-node cluster with data in %s\n", o.nodes, o.dataDir)
	signal.Ignore(syscall.SIGPIPE) // keep running if the reader of the output exits
	return cmp.Or(m.supervise(ctx, cluster, &o), output.Close())
}

// forwardedFlags validates and returns the flags to pass to every node, including those set in the
// environment. It also returns the value of --tls-ca.
func forwardedFlags(args, env []string) (flags []string, caFile string, err error) {
	var o nodeOptions
	fs := o.flags()
	if err := cli.Parse(fs, args); err != nil {
		return nil, "", usagef("after --: %w", err)
	}
	if fs.NArg() > 0 {
		return nil, "", usagef("after --: unexpected argument %q", fs.Arg(0))
	}
	for _, name := range identityFlags {
		if fs.Changed(name) {
			return nil, "", usagef("after --: --%s is managed by kvnode local and cannot be set", name)
		}
		fs.Lookup(name).Hidden = true // Ignore this flag's environment variable, which is meant for a single node.
	}
	if err := fromEnv(fs, env); err != nil {
		return nil, "", err
	}
	fs.Visit(func(f *pflag.Flag) { flags = append(flags, flagText(f)...) })
	return flags, o.config.TLS.Authority, o.check(fs)
}

// check returns an error if a node would reject the options. It uses a placeholder ID and member
// list, because kvnode local assigns those.
func (o *nodeOptions) check(fs *pflag.FlagSet) error {
	o.config.ID, o.cluster = "n1", []string{"n1=" + o.config.ListenRaft}
	_, _, err := o.build(fs, io.Discard)
	return err
}

// flagText returns a flag as command-line arguments, one per value.
func flagText(f *pflag.Flag) (args []string) {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		for _, v := range list.GetSlice() {
			args = append(args, "--"+f.Name+"="+v)
		}
		return args
	}
	return []string{"--" + f.Name + "=" + f.Value.String()}
}

// supervise runs the cluster and prints its progress.
func (m *Main) supervise(ctx context.Context, cluster *localcluster.Cluster, o *localOptions) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		if !m.announce(ctx, cluster, o) || o.killEvery == 0 {
			return
		}
		m.killLeaders(ctx, cluster, o.killEvery)
	})
	err := cluster.Run(ctx)
	cancel()
	wg.Wait()
	if err == nil {
		m.out.Printf("all nodes have stopped\n")
	}
	return err
}

// announce waits until the cluster is ready and then prints example commands. It returns false if
// the cluster stops before it becomes ready.
func (m *Main) announce(ctx context.Context, cluster *localcluster.Cluster, o *localOptions) bool {
	for {
		attempt, cancel := context.WithTimeout(ctx, notReadyInterval)
		leader, err := cluster.WaitReady(attempt)
		cancel()
		switch {
		case err == nil:
			m.out.Printf("cluster is ready: leader %s\n%s", leader.ID(), quickStart(cluster))
			return true
		case ctx.Err() != nil, errors.Is(err, localcluster.ErrNotRunning):
			return false
		}
		m.out.Printf("the cluster is not ready yet: %v; see the logs in %s/n*/log\n", err, o.dataDir)
	}
}

// killLeaders kills the current leader at the given interval until ctx is done.
func (m *Main) killLeaders(ctx context.Context, cluster *localcluster.Cluster, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		f, err := cluster.KillLeader(ctx)
		if err != nil {
			return // KillLeader fails only when the cluster is stopping
		}
		m.out.Printf("killed leader %s (pid %d), new leader %s after %.1f s\n", f.Killed.ID(), f.PID, f.Leader.ID(), f.After.Seconds())
	}
}
