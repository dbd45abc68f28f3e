package brokers

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var springLacks = []string{
	"crash-loop",        // The starter does not isolate a message that crashes the JVM.
	"outage-breaker",    // It has no breaker.
	"failing-share",     // Each failing message blocks its partition or queue, which takes too long.
	"replay",            // This expects Go's report and progress tracking. BrokerContract tests replays.
	"detects-early-ack", // This tests the suite, with a defect in the Go worker.
}

var springKafkaLacks = []string{
	"sigkill", "slow-handler", // These need records to overtake a blocked one in its partition.
	"broker-disconnect", "connection-cut", // The Java client dials the advertised address, not the proxy.
}

// springCommitCases run on every commit, after the case "poison".
var springCommitCases = []string{"duplicates", "rebalance", "random-kills", "outage-retry-later"}

func TestSpringWithKafka(t *testing.T) {
	versions := springVersions(t)
	driver := kafkadriver.NewApache(t, 1).SpreadDriver()
	for _, version := range versions {
		t.Run(version, func(t *testing.T) {
			worker := runSpringCases(t, driver, version, slices.Concat(springLacks, springKafkaLacks))
			runSpringMixed(t, "mixed", driver, worker)
			runSpringMixed(t, "mixed-cooperative", driver, worker, "--spring.kafka.consumer.properties."+
				"partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor")
		})
	}
}

func TestSpringWithRabbitMQ(t *testing.T) {
	versions := springVersions(t)
	driver := rabbitdriver.Start(t)
	for _, version := range versions {
		t.Run(version, func(t *testing.T) {
			worker := runSpringCases(t, driver, version, springLacks)
			runSpringMixed(t, "mixed", rabbitdriver.InOrder(driver), worker,
				"--spring.rabbitmq.listener.simple.concurrency=1", "--spring.rabbitmq.listener.simple.prefetch=${MaxPending}")
		})
	}
}

func springVersions(t *testing.T) []string {
	slow.Test(t)
	springBuild(t)
	t.Parallel()
	if slow.Full() {
		return []string{"boot4", "boot3"}
	}
	return []string{"boot4"}
}

// springBuild returns Maven's output directory for sdk/java/spring-boot-suite.
func springBuild(t testing.TB) string {
	dir := os.Getenv("KVONCE_TEST_SPRING_SUITE")
	if dir == "" {
		t.Skip("run .ci/spring, which sets KVONCE_TEST_SPRING_SUITE")
	}
	return dir
}

func springClassPath(t testing.TB, version string) string {
	libraries, err := os.ReadFile(filepath.Join(springBuild(t), version, "classpath"))
	require.NoError(t, err)
	return filepath.Join(springBuild(t), version, "suite.jar") + string(os.PathListSeparator) + string(libraries)
}

// runSpringCases starts with a case that has one worker. That JVM saves its classes when it exits,
// so that the others start faster.
func runSpringCases(t *testing.T, driver conformance.Driver, version string, lacks []string) conformance.Subject {
	server, err := sqlserver.StartPostgres()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	archive := filepath.Join(t.TempDir(), "classes.jsa")
	java := func(archiveFlag string) []string {
		return []string{"java", "-Xms128m", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
			"-Xlog:disable", archiveFlag + archive, "-cp", springClassPath(t, version), "io.kvonce.suite.Worker"}
	}
	worker := conformance.Subject{
		Store: withJDBC(t, newStore(t, server.PostgresDSN(), "spring")), Lacks: lacks, Parallel: 2,
		Command: java("-XX:ArchiveClassesAtExit="), Selects: func(name string) bool { return name == "poison" },
	}
	conformance.RunWith(t, driver, worker)
	worker.Command = java("-XX:SharedArchiveFile=")
	worker.Selects = func(name string) bool {
		return slices.Contains(springCommitCases, name) || (slow.Full() && name != "poison")
	}
	conformance.RunWith(t, driver, worker)
	return worker
}

func runSpringMixed(t *testing.T, name string, driver conformance.Driver, worker conformance.Subject, flags ...string) {
	if !slow.Full() {
		return
	}
	t.Run(name, func(t *testing.T) {
		pair := startReplicated(t)
		worker.Store = replicatedStore{withJDBC(t, pair.store), pair.Pair}
		worker.Command = slices.Concat(worker.Command, flags)
		conformance.RunMixed(t, driver, worker)
	})
}

// withJDBC makes a store give its workers a JDBC URL. That driver cannot use Unix sockets.
func withJDBC(t *testing.T, s store) store {
	dirs := strings.TrimPrefix(strings.Fields(s.dsn)[0], "host=")
	_, schema, _ := strings.Cut(s.dsn, "search_path=")
	_, err := s.db.Exec("ALTER ROLE postgres SET search_path = " + schema)
	require.NoError(t, err)
	var hosts []string
	for dir := range strings.SplitSeq(dirs, ",") {
		hosts = append(hosts, forward(t, filepath.Join(dir, ".s.PGSQL.5432")))
	}
	s.dsn = "jdbc:postgresql://" + strings.Join(hosts, ",") + "/postgres"
	return s
}

// forward returns a TCP address that leads to a Unix socket.
func forward(t *testing.T, socket string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	pipe := func(to, from net.Conn) {
		defer to.Close()
		_, _ = io.Copy(to, from) // either side may be killed
	}
	go func() {
		for {
			worker, err := listener.Accept()
			if err != nil {
				return
			}
			if server, err := net.Dial("unix", socket); err == nil {
				go pipe(server, worker)
				go pipe(worker, server)
			} else {
				worker.Close()
			}
		}
	}()
	return listener.Addr().String()
}
