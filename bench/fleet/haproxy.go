package fleet

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// startHAProxy runs the configuration that kvonce ships, and returns its address for gRPC.
func (c *limitedCluster) startHAProxy(ctx context.Context) (address string, err error) {
	shipped, err := os.ReadFile("../deploy/haproxy.cfg")
	if err != nil {
		return "", err
	}
	address = c.Address(0, cluster.SpareService)
	changes := []string{"127.0.0.1:8101", address, "127.0.0.1:8080", c.Address(0, cluster.SpareService+1),
		"default-server ", "default-server check-ssl ca-file " + c.TLS.CA + " "}
	for i := range cluster.Replicas {
		changes = append(changes, fmt.Sprint("127.0.0.1:", 4101+i), c.Endpoints[i],
			fmt.Sprint("127.0.0.1:", 4301+i), c.Address(i, c.HTTPService))
	}
	path := filepath.Join(c.LogDir, "haproxy.cfg")
	if err := os.WriteFile(path, []byte(strings.NewReplacer(changes...).Replace(string(shipped))), 0o600); err != nil {
		return "", err
	}
	process, err := cluster.StartServer("haproxy", []string{"-db", "-f", path}, nil, filepath.Join(c.LogDir, "haproxy.log"))
	if err != nil {
		return "", err
	}
	c.haproxy = process
	return address, c.Poll(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return fmt.Errorf("HAProxy did not start (-logs keeps its output): %w", err)
		}
		return conn.Close()
	})
}
