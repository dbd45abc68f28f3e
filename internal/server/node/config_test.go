package node

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

func configWithAddresses(raft, clients string) Config {
	return Config{ID: "n1", DataDir: "data", ClusterName: "kvonce", ListenRaft: raft, ListenClient: clients, ListenHTTP: "127.0.0.1:4301",
		InitialCluster: []Peer{{ID: "n1", RaftAddress: raft}}, Tuning: replica.DefaultTuning(), Settings: fsm.DefaultSettings()}
}

func TestValidationErrorsMentionTheInvalidFlag(t *testing.T) {
	for want, invalidate := range map[string]func(*Config){
		"--id is missing":                func(c *Config) { c.ID = "" },
		"--initial-cluster is missing":   func(c *Config) { c.InitialCluster = nil },
		"set --listen-raft":              func(c *Config) { c.ListenRaft = "127.0.0.1:4201" },
		"--require-tls needs --tls-cert": func(c *Config) { c.RequireTLS = true },
		"use --require-tls":              func(c *Config) { c.Settings[fsm.RequireTLS] = 1 },
		"n1 and n2 are both at 10.0": func(c *Config) {
			c.InitialCluster = append(c.InitialCluster, Peer{ID: "n2", RaftAddress: c.ListenRaft})
		},
	} {
		c := configWithAddresses("10.0.0.1:4201", "10.0.0.1:4101")
		require.NoError(t, c.validate())
		c = configWithAddresses("10.0.0.1:4201", "10.0.0.1:4101")
		invalidate(&c)
		require.ErrorContains(t, c.validate(), want)
	}
}

// If nodes on different machines advertise loopback client addresses, only the leader can serve
// requests, so New logs a warning.
func TestLoopbackClientAddressLogsWarning(t *testing.T) {
	for _, c := range []struct {
		raft, clients string
		warns         bool
	}{
		{"10.0.0.1:4201", "127.0.0.1:4101", true}, {"n1:4201", "localhost:4101", true}, {"10.0.0.1:4201", "[::1]:4101", true},
		{"10.0.0.1:4201", "10.0.0.1:4101", false}, {"127.0.0.1:4201", "127.0.0.1:4101", false}, {"localhost:4201", "127.0.0.1:4101", false},
	} {
		var log bytes.Buffer
		conf := configWithAddresses(c.raft, c.clients)
		conf.Logger = slog.New(slog.NewTextHandler(&log, nil))
		_, err := New(conf)
		require.NoError(t, err)
		require.Equal(t, c.warns, bytes.Contains(log.Bytes(), []byte("--advertise-client")), "%v", c)
	}
}
