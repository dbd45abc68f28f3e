// Package springtest provides the servers for the tests of the Spring Boot starter.
package springtest

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// TestStarter runs a shell command, with the addresses of real servers in its environment.
func TestStarter(t *testing.T) {
	slow.Test(t)
	script := os.Getenv("KVONCE_TEST_SPRING")
	if script == "" {
		t.Skip("run .ci/spring, which sets KVONCE_TEST_SPRING")
	}
	port := freeport.Block(t) + 1
	postgres, err := sqlserver.StartPostgres("listen_addresses=127.0.0.1", fmt.Sprint("port=", port))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Close()) })
	flags := append(clustertest.Steady(), "--disk-stall-timeout=10m")
	cluster := clustertest.Start(t, localcluster.Config{Binary: clustertest.Build(t), Flags: flags})

	command := exec.CommandContext(t.Context(), "bash", "-euc", script)
	command.Env = append(os.Environ(),
		"KVONCE_TEST_POSTGRES="+freeport.Address(port),
		"KVONCE_TEST_KAFKA="+kafkadriver.NewApache(t, 1).Seeds()[0],
		"KVONCE_TEST_RABBITMQ="+brokerserver.StartRabbitMQ(t).Addr,
		"KVONCE_TEST_HTTP=http://"+cluster.Nodes()[0].HTTPAddress(),
		"KVONCE_TEST_GRPC="+cluster.Endpoints()[0],
		"KVONCE_TEST_KVCLIENT="+clustertest.BuildClient(t))
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	require.NoError(t, command.Run())
}
