package brokers

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// TestSDKCases runs the SDKs' own tests of their sources, replays and publishers.
func TestSDKCases(t *testing.T) {
	slow.Test(t)
	python, nodeDir := os.Getenv("KVONCE_TEST_PYTHON"), os.Getenv("KVONCE_TEST_NODE_DIR")
	if python == "" || nodeDir == "" {
		t.Skip("KVONCE_TEST_PYTHON and KVONCE_TEST_NODE_DIR must name the installations that .ci/sdk makes")
	}
	t.Parallel()
	env := startServersForCases(t)
	run := func(t *testing.T, files map[string]string, summary string, command ...string) {
		t.Parallel()
		dir := t.TempDir()
		for name, file := range files {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(doctest.Read(t, file)), 0o600))
		}
		require.NoError(t, os.Symlink(filepath.Join(nodeDir, "node_modules"), filepath.Join(dir, "node_modules")))
		cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
		cmd.Dir, cmd.Env = dir, env
		output, err := cmd.CombinedOutput()
		t.Logf("\n%s", output) // for the table of rules
		require.NoError(t, err)
		require.Regexp(t, summary, string(output))
	}
	t.Run("python", func(t *testing.T) {
		run(t, map[string]string{"test_brokers.py": "sdk/python/tests/broker_cases.py"}, `= \d+ passed in `,
			python, "-m", "pytest", "--verbose", "--tb=short", "-W", "error", "test_brokers.py")
	})
	runNode := func(t *testing.T, arguments ...string) {
		files := map[string]string{
			"brokers.mjs": "sdk/typescript/test/brokers.mjs", "confluent.mjs": "sdk/typescript/test/confluent.mjs",
		}
		run(t, files, `# pass [1-9]\d*\n# fail 0\n# cancelled 0\n# skipped 0\n`,
			append([]string{"node", "--no-warnings", "--test-reporter=tap"}, arguments...)...)
	}
	t.Run("typescript", func(t *testing.T) { runNode(t, "brokers.mjs") })
	if hasConfluent() {
		t.Run("confluent", func(t *testing.T) { runNode(t, "confluent.mjs", "--confluent") })
	}
}

func startServersForCases(t *testing.T) []string {
	postgres, err := sqlserver.StartPostgres()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Close()) })
	flags := append(clustertest.Steady(), "--disk-stall-timeout=10m")
	cluster := clustertest.Start(t, localcluster.Config{Binary: clustertest.Build(t), Flags: flags})
	kafka := kafkadriver.NewApache(t, 1)
	produceOddHeaders(t, kafka)
	return append(os.Environ(),
		"PGHOST="+postgres.Dir, "PGHOSTADDR=", "PGPORT=5432", "PGUSER=postgres", "PGDATABASE=postgres",
		"KVONCE_TEST_KAFKA="+kafka.Seeds()[0],
		"KVONCE_TEST_SASL_KAFKA="+kafkadriver.User+"@"+kafka.Driver(kafkadriver.SASL).Addr,
		"KVONCE_TEST_ELECTING_KAFKA="+kafkadriver.StartElecting(t).ListenAddrs()[0],
		"KVONCE_TEST_DENYING_KAFKA="+kafkadriver.StartDenying(t).ListenAddrs()[0],
		"KVONCE_TEST_MOVING_KAFKA="+kafkadriver.StartMoving(t).ListenAddrs()[0],
		"KVONCE_TEST_RABBITMQ="+brokerserver.StartRabbitMQ(t).Addr,
		"KVONCE_TEST_HTTP=http://"+cluster.Nodes()[0].HTTPAddress(),
		"KVONCE_TEST_PARTITIONS="+partitionsInGo(t))
}

// produceOddHeaders writes records that the SDKs' libraries cannot produce.
func produceOddHeaders(t *testing.T, kafka *kafkadriver.Apache) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(kafka.Seeds()...), kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(t, err)
	defer producer.Close()
	for topic, header := range map[string]string{"name-not-utf8": "caf\xe9", "null-value": "empty"} {
		kafka.CreateTopic(t, topic, 1, nil)
		record := &kgo.Record{Topic: topic, Headers: []kgo.RecordHeader{{Key: header}}}
		last := &kgo.Record{Topic: topic, Value: []byte("last")}
		require.NoError(t, producer.ProduceSync(t.Context(), record, last).FirstErr())
	}
}

// partitionsInGo returns a JSON object with the partition, out of 7, that franz-go chooses for each key.
func partitionsInGo(t *testing.T) string {
	partitions, partitioner := map[string]int{}, kgo.StickyKeyPartitioner(nil).ForTopic("events")
	for n := range 40 {
		key := fmt.Sprint(strings.Repeat("é", n%5), "account-", n*n*n)
		partitions[key] = partitioner.Partition(&kgo.Record{Key: []byte(key)}, 7)
	}
	encoded, err := json.Marshal(partitions)
	require.NoError(t, err)
	return string(encoded)
}
