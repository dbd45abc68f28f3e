package middleware

import (
	"context"
	"log"
	"os"
	"path/filepath"
	"testing"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

// cluster is the client option for connecting to the shared test cluster.
var cluster client.Option

// serviceClusterEnv is the name of an environment variable that holds a cluster address. If the
// variable is set, the test binary runs as a service process that connects to that cluster.
const serviceClusterEnv = "KVONCE_TEST_SERVICE_OF"

func TestMain(m *testing.M) {
	if address := os.Getenv(serviceClusterEnv); address != "" {
		log.Fatal(serve(address))
	}
	address, stop := start()
	cluster = client.WithEndpoints(address)
	os.Setenv(serviceClusterEnv, address)
	parallel.SetDefault(10)
	code := m.Run()
	stop()
	os.Exit(code)
}

// start starts a single-node cluster. It cannot lose its leader, so short timeouts are safe.
func start() (address string, stop func()) {
	dir, err := os.MkdirTemp("", "idempotent-")
	if err != nil {
		log.Fatal(err)
	}
	port, release, err := freeport.Reserve()
	if err != nil {
		log.Fatal(err)
	}
	address, raft := freeport.Address(port+1), freeport.Address(port+2)
	n, err := node.New(node.Config{ID: "n1", DataDir: filepath.Join(dir, "n1"), ClusterName: "test", Settings: fsm.DefaultSettings(), Tuning: memcluster.Tuning(),
		ListenClient: address, ListenRaft: raft, ListenHTTP: freeport.Address(port + 3), InitialCluster: []node.Peer{{ID: "n1", RaftAddress: raft}}})
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	return address, func() {
		cancel()
		if err := <-ended; err != nil {
			log.Fatal(err)
		}
		release()
		_ = os.RemoveAll(dir) // a leftover temporary directory is harmless
	}
}
