package main

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
)

// helpWidth is where help texts are wrapped, in columns.
const helpWidth = 100

const nodeHelp = `kvnode runs a node of kvonce, a replicated key-value server in which every retry is safe.

Usage:
  kvnode --id n1 --initial-cluster n1=host1:4201,n2=host2:4201,n3=host3:4201 [flags]
  kvnode local [flags] [-- flags for every node]    a whole cluster on this machine
  kvnode admin state|snapshot|clear-alarm|token     ask the node that runs on a data folder
  kvnode admin ready                                check that it is ready to serve
  kvnode certs init|node|client                     make certificates that encrypt all connections
  kvnode config check|show [flags]                  how a node would be started, and what is wrong with that
  kvnode restore FILE [flags]                       make the data folder of a node from a backup
  kvnode recover [flags]                            go on with one node when a majority is lost
  kvnode version
  kvnode help [local|admin|certs|config|restore|recover]

Each flag can be given as an environment variable: --data-dir is KVNODE_DATA_DIR, and in the file of --config: data-dir.
A flag counts before a variable, and a variable before the file.
SIGTERM or SIGINT stops the node gracefully; a second one ends it at once.

Exit codes:
  0   stopped as asked
  2   wrong usage
  10  must not be started again as it is: damaged or foreign data, a replaced data folder
  11  starting it again is right: the disk stalled or failed
  1   anything else

Flags:
`

const configHelp = `kvnode config says how a node would be started with these flags, the environment and the file of --config.

Usage:
  kvnode config check [flags]   say OK, or what is wrong
  kvnode config show [flags]    print every option, as a file for --config, with where it is from

Run check as the user that runs the node: it also tests the certificate and write access to the
data directory, backup directory and audit log. Neither command creates files.

The file is one YAML document. Options have the names of the flags below, and lists may be written as such:

  id: n1
  data-dir: /var/lib/kvonce
  initial-cluster:
    n1: 10.0.0.1:4201
    n2: 10.0.0.2:4201
    n3: 10.0.0.3:4201

Exit codes: 0 all is well, 2 something is wrong.

Flags:
`

const localHelp = `kvnode local runs a cluster on this machine: each node is a process of its own, on 127.0.0.1.

Usage:
  kvnode local [flags] [-- flags for every node]

Node i gets the ports base+i (clients), base+100+i (raft) and base+200+i (HTTP), and logs to nI/log in the data
folder. Old data come up as the same cluster again. A node that ends is started again after a delay, which doubles
up to 30s while it keeps ending, unless it says that this is no use (exit codes 2 and 10). Ctrl-C or SIGTERM stops
all nodes; they also stop when this process is killed.
With --secure all connections are encrypted, and plain text is refused. The certificates are in certs in the data folder.
kvclient finds them when it is started beside ./kvonce-data without --tls-ca, and for the addresses of these nodes alone.
A cluster that was in plain text becomes secure; one that is secure stays so.
After -- come flags for every node, such as -- --heartbeat-timeout 1s; see 'kvnode help'. Each flag, those too, can be
given as an environment variable: --base-port is KVNODE_BASE_PORT. A flag wins.

Exit codes:
  0   stopped as asked
  2   wrong usage, also --nodes or --base-port that differ from those of the data
  10  the data folder isn't one of a local cluster, or of another version
  1   anything else: the data folder or a port is in use, no node is left

Flags:
`

const adminHelp = `kvnode admin asks the node that runs on a data folder of this machine, through the socket in it.

Usage:
  kvnode admin ready [flags]        exit 0 if the node is ready to serve, like /readyz
  kvnode admin state [flags]        what the node holds: log, snapshot, applied entry and its digest, clock
  kvnode admin snapshot [flags]     write a snapshot now and compact the log
  kvnode admin clear-alarm [flags]  send snapshots again though no majority of the voters had the same state
  kvnode admin token [flags]        make a token of an administrator, for who has lost all others

Exit codes: 0 done, 2 wrong usage, 1 anything else, such as no node running there.

Flags:
`

const certsHelp = `kvnode certs makes certificates for a cluster: an authority, and what it signs. Keep its key, ca.key, away from the nodes.

Usage:
  kvnode certs init [flags]                    make an authority
  kvnode certs node NAME --host HOST [flags]   make the certificate of a node, with which others let it in
  kvnode certs client NAME [flags]             make the certificate of a caller

A node is started with --tls-cert NAME.crt --tls-key NAME.key --tls-ca ca.crt. It reads them again when they change.
No file is replaced: move the old ones away first.

Flags:
`

const restoreHelp = `kvnode restore makes the data folder of a node from a backup: it becomes a node of a new cluster, of any size and at any addresses.

Usage:
  kvnode restore FILE --id n1 --data-dir DIR --initial-cluster n1=host1:4201,n2=host2:4201,n3=host3:4201 [flags]

Run it once for each node of the list, with the same file and the same list; - reads standard input. Then start all of them:
the cluster serves once they have met. A member that loses its disk later is replaced under a new id, never restored again.
The file is read to its end before anything is written, and a folder with data is refused.

Flags:
`

const recoverHelp = `kvnode recover makes one node the first of a new cluster, when a majority of the old one is lost for good.

Usage:
  kvnode recover --data-dir DIR             say what the node has, and change nothing
  kvnode recover --data-dir DIR --confirm   go on with this node alone

The node must not run. First compare all that are left: what is acknowledged and not on the chosen one is lost.
The new cluster has the name, data, users and settings of the old one, whose Go clients follow it. Other nodes join it with empty folders.
The data of before stay in a folder below DIR. When it is interrupted, run it again.

Flags:
`

// commandHelp is what there is to say about a command.
type commandHelp struct {
	text  string
	flags *pflag.FlagSet
}

// commandHelps returns that of each command, by its name.
func commandHelps() map[string]commandHelp {
	return map[string]commandHelp{
		"local":   {localHelp, new(localOptions).flags()},
		"admin":   {adminHelp, new(adminOptions).flags()},
		"certs":   {certsHelp, new(certsOptions).flags()},
		"config":  {configHelp, new(nodeOptions).flags()},
		"restore": {restoreHelp, new(restoreOptions).flags()},
		"recover": {recoverHelp, new(recoverOptions).flags()},
	}
}

// help prints the help of a command.
func (m *Main) help(args []string) error {
	name := strings.Join(args, " ")
	switch c, known := commandHelps()[name]; {
	case len(args) == 0:
		var o nodeOptions
		m.out.Printf("%s%s\nSettings of a new cluster (--setting name=value):\n%s", nodeHelp, o.flags().FlagUsagesWrapped(helpWidth), settingsHelp())
	case known:
		m.out.Printf("%s%s", c.text, c.flags.FlagUsagesWrapped(helpWidth))
	default:
		return usagef("there is no help on %q", name)
	}
	return nil
}

func settingsHelp() string {
	var b strings.Builder
	for _, s := range fsm.SettingInfos() {
		unit := " " + s.Unit
		if s.Unit == "count" {
			unit = ""
		}
		fmt.Fprintf(&b, "  %-21s %s; %d to %d%s (default %d)\n", s.Name, s.Description, s.Min, s.Max, unit, s.Default)
	}
	return b.String()
}
