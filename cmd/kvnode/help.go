package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
)

// helpWidth is the column at which help text is wrapped.
const helpWidth = 100

const nodeHelp = `kvnode runs a node of kvonce, a Raft key-value store with exactly-once writes.

Usage:
  kvnode --id n1 --initial-cluster n1=host1:4201,n2=host2:4201,n3=host3:4201 [flags]
  kvnode local [flags] [-- node flags]   run a development cluster on this machine
  kvnode admin COMMAND [flags]           inspect or administer a node running on this machine
  kvnode certs init|node|client          create a CA and TLS certificates
  kvnode config check|show [flags]       validate or print the effective configuration
  kvnode backup list|verify LOCATION     examine a continuous backup
  kvnode restore LOCATION|FILE [flags]   create a data directory from a backup
  kvnode recover [flags]                 rebuild a cluster from one node after losing quorum
  kvnode version                         print the version (also --version)
  kvnode help [COMMAND|settings]         show help for a command, or list the cluster settings

Every flag has an environment variable and a configuration file key: --data-dir is KVNODE_DATA_DIR
and data-dir. Flags override the environment, which overrides the file. Durations take a unit, as
in 500ms or 30d. Sizes are in bytes or take a unit, as in 8GiB.

SIGTERM or SIGINT shuts the node down gracefully. A second signal makes it exit immediately.
A node that runs without a terminal, such as a service, ignores SIGHUP.

Exit codes:
  0   clean shutdown
  1   any error not listed here
  2   invalid arguments or configuration
  10  do not restart: corrupt or wrong data directory, or the node was removed or superseded
  11  safe to restart: disk failure or stall, corrupt memory, or Raft is stuck
`

const configHelp = `kvnode config validates or prints a node's effective configuration.

Usage:
  kvnode config check [flags]   print OK, or the problem found
  kvnode config show [flags]    print every option and its source, as YAML for --config

Run check as the user that runs the node: it also tests the certificate and write access to the
data directory, backup directories and audit log. Only --test-backup-store writes anything or
contacts a bucket. It needs the node's credentials in the environment.

The configuration file is one YAML document whose keys are flag names. A list can be a YAML
sequence, and a list of name=value pairs can be a mapping:

  id: n1
  data-dir: /var/lib/kvonce
  initial-cluster:
    n1: 10.0.0.1:4201
    n2: 10.0.0.2:4201
    n3: 10.0.0.3:4201

Exit codes: 0 if the configuration is valid, 2 if it is not, 1 if the test of the store fails.
`

const localHelp = `kvnode local runs a development cluster on 127.0.0.1, with one process per node.

Usage:
  kvnode local [flags] [-- node flags]

Node N listens on ports base+N (gRPC), base+100+N (Raft) and base+200+N (HTTP), and logs to nN/log
in the data directory. Reusing a data directory restarts the same cluster.

A node that exits is restarted, unless its exit code is 2 or 10. The delay doubles with repeated
failures, up to 30s. Ctrl-C, SIGTERM or killing this process stops all nodes.

--secure permanently switches a new or existing cluster to TLS, with certificates in certs/ in the
data directory. If you run kvclient without --tls-ca in the directory that contains kvonce-data, it
trusts that cluster's CA automatically, for these nodes only.

Flags after -- apply to every node, as in -- --heartbeat-timeout 1s; see 'kvnode help'. Both kinds
of flag have environment variables, such as KVNODE_BASE_PORT. Flags override the environment.

Exit codes:
  0   clean shutdown
  1   any other error: the data directory or a port is in use, or no node can be restarted
  2   invalid arguments, or --nodes or --base-port does not match the existing data
  10  the data directory was not created by kvnode local, or has an unsupported format
`

const adminHelp = `kvnode admin administers a running node through the Unix socket in its data directory.

Usage:
  kvnode admin ready [flags]        exit 0 if the node is ready to serve, like /readyz
  kvnode admin state [flags]        show log and snapshot indexes, the state digest and the clock
  kvnode admin snapshot [flags]     take a Raft snapshot (not a backup) and compact the log
  kvnode admin clear-alarm [flags]  clear the digest alarm and resume sending snapshots
  kvnode admin token [flags]        issue a token for root: the first one, or to replace a lost one
  kvnode admin profile NAME [flags] print a Go profile: cpu (10 s), heap, allocs or goroutines

For the continuous backup:
  kvnode admin backup-base [flags]    write a base now
  kvnode admin backup-resume [flags]  end a conflict: keep this cluster's history, set others aside
  kvnode admin backup-off [flags]     confirm that you turned the backup off on purpose

Exit codes: 0 on success, 2 for invalid arguments, 1 for other errors, such as no running node.
`

const certsHelp = `kvnode certs creates a certificate authority (CA) and issues TLS certificates.

Usage:
  kvnode certs init [flags]                    create the CA: ca.crt and ca.key
  kvnode certs node NAME --host HOST [flags]   issue a node certificate: NAME.crt and NAME.key
  kvnode certs client NAME [flags]             issue a client certificate for the user NAME

Start a node with --tls-cert NAME.crt --tls-key NAME.key --tls-ca ca.crt. It reloads these files
when they change. Do not copy ca.key to the nodes.

An existing certificate and its key are replaced only with --renew. The CA is never replaced.
`

const restoreHelp = `kvnode restore creates a node's data directory from a backup.

Usage:
  kvnode restore LOCATION|FILE --id n1 --data-dir DIR --initial-cluster n1=host1:4201,... [flags]

The restored nodes form a new cluster, which can have any size and addresses. Run the command once
per node, with the same backup and --initial-cluster, then start the nodes. The cluster serves
requests once all of them have connected. If FILE is -, the backup is read from standard input.

LOCATION is the directory or s3:// URL of a continuous backup. Its latest point is restored, unless
--to-time, --to-revision or --to-index selects an earlier one.
Pass the --from-cluster and --to-index that the first restore prints to the others.

The new cluster starts with all consumers paused, because it would repeat the messages and jobs that
finished after the backup. The command prints how to resume them.

The backup is verified as it is read, and a failed restore leaves no data. A directory that has
data is rejected.
If a member later loses its disk, replace it under a new ID. Never use restore to repair one member.
`

const recoverHelp = `kvnode recover creates a new cluster from one node after quorum is permanently lost.

Usage:
  kvnode recover --data-dir DIR             inspect the node's data without changing it
  kvnode recover --data-dir DIR --confirm   make this node the only member of a new cluster

Stop and inspect every surviving node first: acknowledged writes that the chosen node lacks are
lost. The new cluster keeps the name, data, users and settings, and Go clients switch to it
automatically. Other nodes must join it with empty data directories. Its consumers start paused, and
the command prints how to resume them.

The previous data is kept in a subdirectory of DIR. If the command is interrupted, run it again.
`

// commandHelp holds a command's help text and flags.
type commandHelp struct {
	text  string
	flags *pflag.FlagSet
}

// commandHelps returns the help for each command, keyed by command name.
func commandHelps() map[string]commandHelp {
	return map[string]commandHelp{
		"local":   {localHelp, new(localOptions).flags()},
		"admin":   {adminHelp, new(adminOptions).flags()},
		"backup":  {backupHelp, new(backupOptions).flags()},
		"certs":   {certsHelp, new(certsOptions).flags()},
		"config":  {configHelp, new(configOptions).flags()},
		"restore": {restoreHelp, new(restoreOptions).flags()},
		"recover": {recoverHelp, new(recoverOptions).flags()},
	}
}

// help prints the help for a command or for the topic "settings". Without a topic, it prints the
// general help.
func (m *Main) help(args []string) error {
	c, known := commandHelp{nodeHelp, new(nodeOptions).flags()}, true
	switch {
	case len(args) == 0 || args[0] == "help" || args[0] == "version":
	case args[0] == "settings":
		m.out.Printf("%s", settingsHelp())
		return nil
	default:
		c, known = commandHelps()[args[0]]
	}
	if !known {
		return usagef("no help topic %q%s", args[0], cli.Suggest(args[0], append(commandNames(), "settings")...))
	}
	m.out.Printf("%s\nFlags:\n%s", c.text, c.flags.FlagUsagesWrapped(helpWidth))
	return nil
}

func commandNames() []string {
	return append(slices.Sorted(maps.Keys(commandHelps())), "version", "help")
}

func settingsHelp() string {
	var b strings.Builder
	b.WriteString("Change a cluster setting with 'kvclient settings set name=value'. For a new cluster, most can\n" +
		"also be set with 'kvnode --setting name=value'.\n\n")
	for _, s := range fsm.SettingInfos() {
		fmt.Fprintf(&b, "  %s (%s; default %s)\n", s.Name, settingRange(s), formatSetting(s, s.Default))
		b.WriteString(descriptionLine.ReplaceAllString(s.Description, "      $1\n"))
	}
	return b.String()
}

// descriptionLine matches as many words as fit in helpWidth after the indentation.
var descriptionLine = regexp.MustCompile(`(.{1,94})(?: |$)`)

// booleanUnit is the value of fsm.SettingInfo.Unit for a boolean setting.
const booleanUnit = "0 or 1"

func settingRange(s fsm.SettingInfo) string {
	if s.Unit == booleanUnit {
		return "true or false"
	}
	return formatSetting(s, s.Min) + " to " + formatSetting(s, s.Max)
}

// settingUnits lists the suffixes for each fsm.SettingInfo.Unit, largest first.
var settingUnits = map[string][]struct {
	suffix string
	scale  uint64
}{
	"bytes":        {{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}},
	"milliseconds": {{"d", 86_400_000}, {"h", 3_600_000}, {"m", 60_000}, {"s", 1000}},
}

// formatSetting formats a value in the syntax of --setting, using the largest unit that represents
// the value exactly.
func formatSetting(s fsm.SettingInfo, value uint64) string {
	if s.Unit == booleanUnit {
		return fmt.Sprint(value != 0)
	}
	for _, u := range settingUnits[s.Unit] {
		if value != 0 && value%u.scale == 0 {
			return fmt.Sprint(value/u.scale, u.suffix)
		}
	}
	return fmt.Sprint(value)
}
