package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/node"
)

// restoreOptions are the flags that say what becomes of a backup. Those of one name mean what they do when the node is started.
type restoreOptions struct {
	nodeOptions
	token string
}

func (o *restoreOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode restore")
	c := &o.config
	fs.StringVar(&c.ID, "id", "", "`name` of the node within the new cluster")
	fs.StringVar(&c.DataDir, "data-dir", "./kvonce-node", "`folder` that is made")
	fs.StringSliceVar(&o.cluster, "initial-cluster", nil, "`list` of id=host:port, separated by commas: the raft addresses of all nodes of the new cluster, this one included")
	fs.StringVar(&c.ClusterName, "cluster-name", "", "`name` of the new cluster; that of the old one when empty, whose Go clients follow it then")
	fs.StringVar(&o.token, "cluster-token", "", "any `text`, the same for all nodes; another one whenever a file is restored again at the same addresses, so that nobody takes one cluster for the other")
	fs.StringVar(&c.LogStore, "log-store", "", "`store` of the log: wal or boltdb; wal when empty")
	ofNode := new(nodeOptions).flags()
	for _, name := range safeguards { // a backup does not contain them; the new directory remembers them
		fs.AddFlag(ofNode.Lookup(name))
	}
	configFlag(fs)
	return fs
}

// runRestore makes a data folder from a backup.
func (m *Main) runRestore(args []string) error {
	var o restoreOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"restore"})
	} else if err != nil {
		return err
	}
	if fs.NArg() != 1 {
		return usagef("kvnode restore takes one file")
	}
	if err := o.parseCluster(cli.Where(fs, "initial-cluster")); err != nil {
		return err
	}
	name, file := fs.Arg(0), io.NopCloser(m.Stdin)
	if name != "-" {
		var err error
		if file, err = os.Open(name); err != nil {
			return err
		}
	}
	s, err := node.Restore(file, o.config, o.token)
	if _, bad := errors.AsType[*backup.InvalidError](err); bad {
		err = fmt.Errorf("%s can't be restored: %w", name, err)
	}
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	m.restored(s.State, &o)
	if fs.Lookup("backup-dir").Value.String() == "" {
		m.out.Printf("Scheduled backups are off: a backup does not contain the old node's flags. Start the node with\n" +
			"--backup-dir, and with --audit-log and the TLS flags if you used them.\n")
	}
	if old := s.OldNodes(context.Background()); len(old) > 0 {
		_, _ = fmt.Fprintf(m.Stderr, oldClusterWarning, strings.Join(old, "\n  "))
	}
	return errors.Join(fs.Set("cluster-name", s.ClusterName()), o.remember(fs))
}

const oldClusterWarning = `
warning: the old cluster appears to be running:
  %s
A restore creates a new cluster; it does not repair one member. If only this node lost its data, do
not start it from this directory: replace it under a new id (kvnode --join, kvclient member add).
Otherwise stop every old node before you start the restored ones.
`

// restored says what there is now, and how to go on.
func (m *Main) restored(s *fsm.State, o *restoreOptions) {
	m.out.Printf("cluster  %x (%s)\ndigest   %016x, the same on all nodes\nkeys     %d\nmessages %d, with requests that had an Idempotency-Key\n",
		s.Incarnation(), s.ClusterName(), s.Digest(), s.Keys(), s.Inbox().Stats().Records)
	m.out.Printf("\nRestore and start every node of the list; the cluster serves once all have met:\n  kvnode --id %s --data-dir %s --cluster-name %s --initial-cluster %s ...\n",
		o.config.ID, o.config.DataDir, s.ClusterName(), strings.Join(o.cluster, ","))
	if s.Settings()[fsm.RequireTLS] != 0 {
		m.out.Printf("It needs a certificate: the setting require_tls is 1.\n")
	}
	if s.Access().Enabled {
		m.out.Printf("Users and tokens are those of the backup: delete again what was taken away since. 'kvnode admin token' makes a new token.\n")
	} else {
		m.out.Printf("Rights weren't enabled when the backup was taken: everybody may do everything until 'kvclient auth enable'.\n")
	}
}
