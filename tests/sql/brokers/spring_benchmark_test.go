package brokers

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func BenchmarkSpring(b *testing.B) {
	runSpringBenchmark(b, "Benchmark", 8, []string{"once", "once-dlt", "table"})
}

func BenchmarkSpringReplies(b *testing.B) {
	runSpringBenchmark(b, "ReplyBenchmark", 1, []string{"orders", "orders-dlt", "replies"},
		"--kvonce.outbox.name=replies", "--kvonce.outbox.broker=kafka")
}

// runSpringBenchmark provides the servers for a Java benchmark, which prints its own results.
func runSpringBenchmark(b *testing.B, class string, threads int32, topics []string, flags ...string) {
	classPath, port := springClassPath(b, "boot4"), freeport.Block(b)+1
	postgres, err := sqlserver.StartPostgres("fsync=on", "listen_addresses=127.0.0.1", fmt.Sprint("port=", port))
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, postgres.Close()) })
	kafka := kafkadriver.NewApache(b, 1)
	for _, topic := range topics {
		kafka.CreateTopic(b, topic, threads, nil)
	}
	java := exec.CommandContext(b.Context(), "java", "-Xms512m", "-Xmx512m", "-XX:+UseSerialGC", "-cp", classPath,
		"io.kvonce.suite."+class, "--spring.main.banner-mode=off", "--logging.level.root=warn",
		"--spring.datasource.url=jdbc:postgresql://"+freeport.Address(port)+"/postgres?user=postgres",
		"--kvonce.sql.create-schema=true", "--spring.kafka.bootstrap-servers="+kafka.Seeds()[0],
		"--spring.kafka.consumer.auto-offset-reset=earliest", fmt.Sprint("--spring.kafka.listener.concurrency=", threads))
	java.Args = append(java.Args, flags...)
	java.Stdout, java.Stderr = os.Stdout, os.Stderr
	require.NoError(b, java.Run())
	b.ReportMetric(0, "ns/op")
}
