package transfers

import (
	"context"
	"database/sql"
	_ "embed"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// The settings of a program in the failover test. All others are the defaults, as in the manual.
const (
	roleVariable      = "FAILOVER_ROLE"
	brokerVariable    = "FAILOVER_BROKER"    // kafka or rabbitmq
	addressesVariable = "FAILOVER_ADDRESSES" // one for each node, between commas
	queueVariable     = "FAILOVER_QUEUE"     // also the topic and the group
	databaseVariable  = "FAILOVER_DATABASE"  // a URL
)

// Node resolves the imports of --eval from the working directory.
//
//go:embed testdata/failover.mjs
var nodeScript string

// language has a relay and a worker.
type language struct {
	name    string
	roles   []string // one for each process
	command func(*testing.T) *exec.Cmd
}

var (
	separateRoles = []string{"relay", "worker"}

	inGo     = language{"go", separateRoles, func(*testing.T) *exec.Cmd { return exec.Command(os.Args[0]) }}
	inSpring = language{"spring", []string{"application"}, func(t *testing.T) *exec.Cmd {
		jars := filepath.Join(installed(t, "KVONCE_TEST_SPRING_JARS"), "*")
		return exec.Command("java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
			"-cp", jars, "io.kvonce.suite.Failover")
	}}
)

// celery is the name of the language whose worker declares its own queue, and promises no order.
const celery = "celery"

func inPython(name string) language {
	return language{name, separateRoles, func(t *testing.T) *exec.Cmd {
		return exec.Command(installed(t, "KVONCE_TEST_PYTHON"), "testdata/failover.py", name)
	}}
}

func inTypeScript(name, adapter string) language {
	return language{name, separateRoles, func(t *testing.T) *exec.Cmd {
		cmd := exec.Command("node", "--input-type=module", "--eval", nodeScript, adapter)
		cmd.Dir = installed(t, "KVONCE_TEST_NODE_DIR")
		return cmd
	}}
}

// installed returns the path in an environment variable, or skips the test.
func installed(t *testing.T, variable string) string {
	path := os.Getenv(variable)
	if path == "" {
		t.Skipf("set %s, or select other -languages", variable)
	}
	return path
}

// runFailoverProgram is the relay or worker in Go.
func runFailoverProgram(ctx context.Context) error {
	db, err := sql.Open("pgx", os.Getenv(databaseVariable))
	if err != nil {
		return err
	}
	addresses := strings.Split(os.Getenv(addressesVariable), ",")
	if os.Getenv(roleVariable) == "relay" {
		return relayWithDefaults(ctx, db, addresses)
	}
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "credit")
	if err != nil {
		return err
	}
	source, err := sourceWithDefaults(addresses, os.Getenv(queueVariable))
	if err != nil {
		return err
	}
	return inbox.Run(ctx, source, func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
		_, err := tx.ExecContext(ctx, "CALL credit($1)", string(m.Body))
		return nil, err
	})
}

func relayWithDefaults(ctx context.Context, db *sql.DB, addresses []string) error {
	outbox, err := sqloutbox.Open(ctx, db, sqloutbox.Postgres, "transfers")
	if err != nil {
		return err
	}
	if os.Getenv(brokerVariable) == "rabbitmq" {
		return outbox.Relay(ctx, kvrabbitmq.NewPublisher(kvrabbitmq.Dialer(addresses...), "").Publish)
	}
	publish, _, err := broker{Kafka: addresses}.publisher()
	if err != nil {
		return err
	}
	return outbox.Relay(ctx, publish)
}

func sourceWithDefaults(addresses []string, queue string) (consume.Source, error) {
	if os.Getenv(brokerVariable) == "rabbitmq" {
		return kvrabbitmq.NewSource(kvrabbitmq.Config{Dial: kvrabbitmq.Dialer(addresses...), Queue: queue,
			DeadLetterQueue: queue + "-dead", MaxRedeliveries: -1,
			Key: kvrabbitmq.EventKey, OrderKey: kvrabbitmq.EventOrderKey}), nil
	}
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(kgo.SeedBrokers(addresses...), kgo.ConsumerGroup(queue))...)
	return kvkafka.NewSource(kvkafka.Config{Client: kafka, Topics: []string{queue},
		DeadLetterTopic: queue + "-dead", Key: kvkafka.EventKey}), err
}
