package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/cluster"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
)

// recoverOptions are the flags of kvnode recover.
type recoverOptions struct {
	id, dir                 string
	confirm, pauseConsumers bool
}

func (o *recoverOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode recover")
	fs.StringVar(&o.id, "id", "", "node `ID`; defaults to the one in the data directory")
	fs.StringVar(&o.dir, "data-dir", "./kvonce-node", "data `directory` of the stopped node")
	fs.BoolVar(&o.confirm, "confirm", false, "create a new cluster from this node; writes that it lacks are lost")
	fs.BoolVar(&o.pauseConsumers, pauseFlag, true, pauseConsumersUsage)
	configFlag(fs)
	return fs
}

// runRecover describes a node's data and, with --confirm, creates a new cluster from it.
func (m *Main) runRecover(args []string) error {
	var o recoverOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"recover"})
	} else if err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return usagef("unexpected argument %q", fs.Arg(0))
	}
	s, err := datadir.RecoverWith(o.dir, o.id, datadir.RecoverOptions{Confirmed: o.confirm, PauseConsumers: o.pauseConsumers,
		Progress: func(step string) { _, _ = fmt.Fprintln(m.Stderr, step) }})
	if exitCode(err) == node.ExitDoNotRestart {
		return fmt.Errorf("%w. If the cluster has no quorum, recover from another surviving node", err)
	} else if err != nil {
		return err
	}
	m.describe(s)
	if s.Exclusion != nil {
		_, _ = fmt.Fprintf(m.Stderr, "warning: prefer any other surviving node, because this one was excluded from its cluster: %v\n", s.Exclusion)
	}
	m.warnOfSplit(s)
	switch {
	case s.Alone && o.confirm && pauseWasRequested(fs) && !s.State.Inbox().AllPaused():
		return errors.New("consumers were not paused: this node is already the only voter, so there is nothing to recover; " +
			"stop the workers, start the node and run 'kvclient inbox pause --all'")
	case s.Alone:
		m.out.Printf("\nThis node is the only voter of its cluster: there is nothing to recover. Start it:\n  kvnode --id %s --data-dir %s\n", s.ID, o.dir)
		if s.State.Inbox().AllPaused() { // This may be the repetition of an interrupted recovery.
			m.reportPause(true, datadir.PausesOf(s.State))
		}
	case o.confirm:
		m.out.Printf(recoveredText, s.Successor, s.ID, o.dir, o.dir, s.Successor)
		m.reportForgotten(time.UnixMilli(int64(s.State.EntryWall())))
		m.reportPause(o.pauseConsumers || s.State.Inbox().AllPaused(), datadir.PausesOf(s.State))
	default:
		m.out.Printf(unconfirmedText, o.dir)
	}
	return nil
}

// warnOfSplit prints a warning if there are signs that a recovery would leave two clusters running.
func (m *Main) warnOfSplit(s *datadir.Survivor) {
	if s.Superseded {
		_, _ = fmt.Fprintln(m.Stderr, "warning: this node's cluster was already restored or recovered elsewhere; "+
			"stop that cluster before you start this node")
	}
	if s.Alone {
		return
	}
	old := cluster.FindOldNodes(context.Background(), s.OtherAddresses(), s.State.ClusterName(), s.Successor)
	if len(old) > 0 {
		_, _ = fmt.Fprintf(m.Stderr, "warning: other members appear to be running:\n  %s\n"+
			"If they have a quorum, no recovery is needed. Otherwise stop them first.\n", strings.Join(old, "\n  "))
	}
}

// describe prints the details that an operator compares across the surviving nodes.
func (m *Main) describe(s *datadir.Survivor) {
	var members []string
	for _, p := range s.Members {
		members = append(members, fmt.Sprintf("%s=%s", p.ID, replica.AddressOf(p)))
	}
	m.out.Printf("node        %s of cluster %x (%s)\nlast entry  term %d, index %d, %s\nmembers     %s\nkeys        %d\n",
		s.ID, s.State.ClusterID(), s.State.ClusterName(), s.Term, s.Index, time.UnixMilli(int64(s.State.Wall())).UTC().Format(time.DateTime+" UTC"),
		strings.Join(members, ","), s.State.Keys())
}

const unconfirmedText = `
Nothing was changed. Run this command on every surviving node. Choose the node whose last entry has
the highest term, then the highest index. Writes acknowledged after that entry will be lost.
Their message keys will be forgotten, so those messages can run again.
Stop the other nodes, then run this on the chosen node only:
  kvnode recover --data-dir %s --confirm
`

const recoveredText = `
This node is now the first member of a new cluster, %x. Start it:
  kvnode --id %s --data-dir %s
Start each other node with --join and a new data directory, and add it with kvclient member add and promote.
Keep their old directories until you have checked the data: they may hold writes that this node lacks.
The previous data is in %s/before-%x. Delete it once the cluster is healthy.
`
