package brokers

import (
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var sdkLacks = []string{
	"crash-loop", "crash-loop-external", // The crash limit needs one handler, and does not isolate a message.
	"outage-breaker", "outage-breaker-external", // There is no breaker.
	"failing-share",     // Without a breaker, the worker reports every such failure as RetryLater.
	"stuck-message",     // This needs messages to overtake a stuck one, except for those with its order key.
	"hot-key",           // This tests Go's Work.Get.
	"detects-early-ack", // This tests the suite, with a defect in the Go worker.
}

var sdkKafkaLacks = []string{
	"sigkill", "slow-handler", // These need records to overtake a blocked one in its partition.
	"replay", // A second replay reads the letters behind one that the first left, and counts them as duplicates.
}

// binding is one SDK with one broker's library.
type binding struct {
	language string
	lacks    []string
	// commitStore is the store with which sdkCommitCases run on every commit, if any.
	commitStore string
}

var sdkCommitCases = []string{"poison", "rebalance", "random-kills", "outage-retry-later"}

func TestSDKs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	var running sync.WaitGroup
	running.Go(func() { t.Run("kafka", testSDKsWithKafka) })
	t.Run("rabbitmq", testSDKsWithRabbitMQ)
	running.Wait()
}

func testSDKsWithKafka(t *testing.T) {
	commands := sdkCommands(t, "worker")
	kafka := kafkadriver.NewApache(t, 1)
	driver := kafka.SpreadDriver()
	unproxied := []string{"broker-disconnect", "connection-cut"} // librdkafka dials the advertised address.
	runBindings(t, func(t *testing.T, b binding) {
		b.runCases(t, driver, commands[b.language])
		b.runMixed(t, driver, commands[b.language])
	},
		binding{"python", slices.Concat(sdkLacks, sdkKafkaLacks, unproxied), "cluster"},
		binding{"typescript", slices.Concat(sdkLacks, sdkKafkaLacks), "sql"})
	if hasConfluent() {
		runBindings(t, func(t *testing.T, b binding) {
			b.runCases(t, compressingDriver(kafka, "snappy", "zstd"), commands[b.language])
			b.runMixed(t, compressingDriver(kafka, "zstd", "snappy"), commands[b.language])
		}, binding{"confluent", slices.Concat(sdkLacks, sdkKafkaLacks, unproxied), "sql"})
	}
}

// hasConfluent reports whether to include TypeScript with Confluent's client, which needs the native
// build of link_confluent in .ci/lib.sh.
func hasConfluent() bool { return os.Getenv("KVONCE_TEST_CONFLUENT") != "" }

// compressingDriver makes the broker store the source and the dead letters with these codecs.
func compressingDriver(kafka *kafkadriver.Apache, source, dead string) conformance.Driver {
	driver := kafka.SpreadDriver()
	newQueue := driver.NewQueue
	driver.NewQueue = func(t *testing.T, name string) conformance.Queue {
		kafka.CreateTopic(t, name, conformance.Concurrency, map[string]string{"compression.type": source})
		kafka.CreateTopic(t, name+kafkadriver.DeadSuffix, 1, map[string]string{"compression.type": dead})
		return newQueue(t, name)
	}
	return driver
}

func testSDKsWithRabbitMQ(t *testing.T) {
	slow.FullOnly(t)
	commands := sdkCommands(t, "worker")
	driver := rabbitdriver.Start(t)
	runBindings(t, func(t *testing.T, b binding) {
		b.runCases(t, driver, commands[b.language])
		b.runMixed(t, rabbitdriver.InOrder(driver), append(commands[b.language], "--in-order"))
	},
		binding{language: "python", lacks: sdkLacks},
		binding{language: "typescript", lacks: sdkLacks})
}

func runBindings(t *testing.T, run func(*testing.T, binding), bindings ...binding) {
	var running sync.WaitGroup
	for _, b := range bindings {
		running.Go(func() { t.Run(b.language, func(t *testing.T) { run(t, b) }) })
	}
	running.Wait()
}

func (b binding) runCases(t *testing.T, driver conformance.Driver, command []string) {
	worker := conformance.Subject{Command: command, Lacks: b.lacks, Parallel: 4,
		Selects: func(name string) bool { return slow.Full() || slices.Contains(sdkCommitCases, name) }}
	if slow.Full() || b.commitStore == "sql" {
		t.Run("sql", func(t *testing.T) {
			server, err := sqlserver.StartPostgres()
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, server.Close()) })
			withSQL := worker
			withSQL.Store = newStore(t, server.PostgresDSN(), b.language)
			conformance.RunWith(t, driver, withSQL)
		})
	}
	if slow.Full() || b.commitStore == "cluster" {
		t.Run("cluster", func(t *testing.T) { conformance.RunWith(t, driver, worker) })
	}
}

func (b binding) runMixed(t *testing.T, driver conformance.Driver, command []string) {
	if !slow.Full() {
		return
	}
	for _, name := range []string{"mixed-sql", "mixed-cluster", "mixed-external"} {
		t.Run(name, func(t *testing.T) {
			worker := conformance.Subject{Command: command, Lacks: b.lacks, External: name == "mixed-external"}
			if name == "mixed-sql" {
				worker.Store = startReplicated(t)
			}
			conformance.RunMixed(t, driver, worker)
		})
	}
}

// sdkCommands returns the commands that run a program of testdata with the installed packages, by
// language.
func sdkCommands(t testing.TB, program string) map[string][]string {
	python, node := os.Getenv("KVONCE_TEST_PYTHON"), os.Getenv("KVONCE_TEST_NODE_DIR")
	if python == "" || node == "" {
		t.Skip("needs the SDKs that .ci/sdk installs: set KVONCE_TEST_PYTHON and KVONCE_TEST_NODE_DIR")
	}
	dir := t.TempDir() // Node.js looks for packages next to the program.
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata")))
	require.NoError(t, os.Symlink(filepath.Join(node, "node_modules"), filepath.Join(dir, "node_modules")))
	return map[string][]string{
		"python":     {python, "-B", filepath.Join(dir, program+".py")},
		"typescript": {"node", filepath.Join(dir, program+".mjs")},
		"confluent":  {"node", filepath.Join(dir, program+".mjs"), "--confluent"},
	}
}
