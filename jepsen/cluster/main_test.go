//go:build linux

package cluster_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// childEnv names the environment variable that holds a childConfig as JSON. If the variable is set,
// the test binary does not run tests. Instead, it runs clusters until it is killed.
const childEnv = "CLUSTER_TEST_CHILD"

// childConfig is the configuration of the child process.
type childConfig struct {
	Backend     cluster.Backend
	Dir, Binary string
	Clusters    int
}

// childReport is what the child process prints once its nodes have started.
type childReport struct {
	RunIDs []string
	PIDs   []int
}

func TestMain(m *testing.M) {
	if text := os.Getenv(childEnv); text != "" {
		if err := child(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
		os.Exit(1)
	}
	os.Exit(clustertest.Main(m, cluster.CloseAll))
}

// child starts the configured clusters, prints a childReport to standard output and waits to be
// killed.
func child(text string) error {
	var cfg childConfig
	if err := json.Unmarshal([]byte(text), &cfg); err != nil {
		return err
	}
	clustertest.OnSignal(cluster.CloseAll)
	var report childReport
	for i := range cfg.Clusters {
		c, err := cluster.New(cluster.Config{Backend: cfg.Backend, Dir: filepath.Join(cfg.Dir, fmt.Sprint(i)), Binary: cfg.Binary})
		if err != nil {
			return err
		}
		if err := c.Start(context.Background()); err != nil {
			return err
		}
		report.RunIDs = append(report.RunIDs, c.RunID())
		for _, n := range c.Nodes() {
			report.PIDs = append(report.PIDs, n.State().PID)
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		return err
	}
	<-time.After(time.Minute)
	return cluster.CloseAll()
}
