package brokerserver

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// The short tick interval makes the broker enforce consumer timeouts of under a minute.
const rabbitConfig = `[{rabbit, [
	{tcp_listeners, [{"127.0.0.1", %d}]},
	{channel_tick_interval, 500},
	{load_definitions, %q}%s
]}].
`

const rabbitDefinitions = `{
	"vhosts": [{"name": "/"}],
	"users": [
		{"name": "admin", "password": "admin", "tags": []},
		{"name": "worker", "password": "worker", "tags": []},
		{"name": "reader", "password": "reader", "tags": []}
	],
	"permissions": [
		{"user": "admin", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
		{"user": "worker", "vhost": "/", "configure": "", "write": "^amq\\.default$", "read": ".*"},
		{"user": "reader", "vhost": "/", "configure": "", "write": "", "read": ".*"}
	]
}`

// RabbitMQ is a single-node broker, or one node of a [RabbitMQCluster].
type RabbitMQ struct {
	Addr string // the host and port of the AMQP listener

	t            testing.TB
	installation *installation
	name         string // in Erlang
	process      *process
}

// RabbitMQURL returns the URL for a user. The user "admin" has all permissions, "worker" has the
// permissions that a consumer needs, and "reader" cannot publish.
func RabbitMQURL(addr, user string) string { return fmt.Sprintf("amqp://%s:%s@%s/", user, user, addr) }

// StartRabbitMQ runs a broker until the test ends.
func StartRabbitMQ(t testing.TB) *RabbitMQ {
	t.Helper()
	r := newRabbitMQ(t, startPortMapper(t), 0, nil)
	r.Start()
	return r
}

// startPortMapper reserves a block of ports, and runs Erlang's port mapper on the first. Erlang would
// otherwise start it as a daemon that outlives the test.
func startPortMapper(t testing.TB) (port int) {
	rabbit := find(t, "rabbitmq")
	port = freeport.Block(t) + 1
	rabbit.serve(t, freeport.Address(port), "bin/epmd", "-address", "127.0.0.1", "-port", fmt.Sprint(port))
	return port
}

func rabbitName(number int) string { return fmt.Sprintf("rabbit%d@localhost", number) }

// newRabbitMQ prepares a node's files. Its ports follow that of the port mapper.
func newRabbitMQ(t testing.TB, epmdPort, number int, settings []string) *RabbitMQ {
	rabbit := find(t, "rabbitmq")
	amqpPort, distributionPort := epmdPort+1+2*number, epmdPort+2+2*number
	config := fmt.Sprintf(rabbitConfig, amqpPort, rabbit.file(t, "definitions.json", rabbitDefinitions),
		strings.Join(append([]string{""}, settings...), ",\n"))
	rabbit.env = append(rabbit.env,
		"RABBITMQ_CONFIG_FILE="+rabbit.file(t, "rabbitmq.config", config),
		"RABBITMQ_CONF_ENV_FILE="+rabbit.file(t, "rabbitmq-env.conf", ""),
		"RABBITMQ_ENABLED_PLUGINS_FILE="+rabbit.file(t, "enabled_plugins", "[].\n"),
		"RABBITMQ_MNESIA_BASE="+filepath.Join(rabbit.home, "data"),
		"RABBITMQ_LOG_BASE="+rabbit.home,
		"RABBITMQ_LOGS=-",
		"RABBITMQ_NODENAME="+rabbitName(number),
		fmt.Sprint("RABBITMQ_DIST_PORT=", distributionPort),
		fmt.Sprint("ERL_EPMD_PORT=", epmdPort),
		"ERL_EPMD_ADDRESS=127.0.0.1",
		// Idle schedulers would otherwise spin.
		"ERL_FLAGS=+sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
		// This variable makes the start script exec the Erlang VM, so that signals reach the VM.
		"RUNNING_UNDER_SYSTEMD=true",
	)
	return &RabbitMQ{Addr: freeport.Address(amqpPort), t: t, installation: rabbit, name: rabbitName(number)}
}

// Start starts a stopped or killed node with the same data, and waits until it accepts clients.
func (r *RabbitMQ) Start() {
	r.launch()
	r.process.await(r.t, r.Addr)
}

func (r *RabbitMQ) launch() {
	r.process = r.installation.launch(r.t, "lib/rabbitmq/sbin/rabbitmq-server")
}

// Stop shuts the node down gracefully.
func (r *RabbitMQ) Stop() { r.process.stop(syscall.SIGTERM) }

// Kill stops the node with SIGKILL, which can lose a quorum queue that was declared moments earlier.
func (r *RabbitMQ) Kill() { r.process.stop(os.Kill) }

// Freeze suspends the node; see [Freeze].
func (r *RabbitMQ) Freeze() (thaw func()) { return Freeze(r.t, r.process.cmd.Process) }

// Restart stops the node gracefully and starts it again.
func (r *RabbitMQ) Restart() {
	r.Stop()
	r.Start()
}

// Crash kills the node and starts it again.
func (r *RabbitMQ) Crash() {
	r.Kill()
	r.Start()
}

// Control runs rabbitmqctl against the node.
func (r *RabbitMQ) Control(args ...string) {
	output, err := r.installation.command("lib/rabbitmq/sbin/rabbitmqctl", args...).CombinedOutput()
	require.NoError(r.t, err, "%s", output)
}

// Eval returns the value of Erlang expressions on the node. Unlike rabbitmqctl, it starts no VM.
func (r *RabbitMQ) Eval(format string, args ...any) string {
	r.t.Helper()
	cmd := r.installation.command("lib/erlang/bin/erl_call", "-sname", r.name, "-R", "-e", "-timeout", "240")
	cmd.Stdin = strings.NewReader(fmt.Sprintf(format, args...) + ".\n")
	output, err := cmd.CombinedOutput()
	require.NoError(r.t, err, "%s", output)
	value, ok := strings.CutPrefix(strings.TrimSpace(string(output)), "{ok, ")
	require.True(r.t, ok, "%s", output)
	return strings.TrimSuffix(value, "}")
}
