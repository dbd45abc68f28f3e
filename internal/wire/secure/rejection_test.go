package secure

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func TestRejectedClientCertificatesAreLoggedWithARateLimit(t *testing.T) {
	for port, accept := range map[string]func(*Keys, net.Conn) error{
		"gRPC": func(k *Keys, c net.Conn) error { _, _, err := k.Credentials().ServerHandshake(c); return err },
		"HTTP": func(k *Keys, c net.Conn) error {
			_, err := (&lazyTLSConn{Conn: c, keys: k}).Read(make([]byte, 1))
			return err
		},
	} {
		t.Run(port, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log lockedbuffer.Buffer
				ours := authority(t)("node")
				node, err := Load(ours, func() bool { return true }, slog.New(slog.NewTextHandler(&log, nil)))
				require.NoError(t, err)
				retired := authority(t)("caller")
				retired.Authority = ours.Authority
				config, err := Caller(retired)
				require.NoError(t, err)
				config.ServerName, config.NextProtos = "127.0.0.1", []string{"h2"}
				listener := bufconn.Listen(1 << 20)
				for range 15 {
					go func() {
						if client, err := listener.Dial(); err == nil {
							_, _ = io.Copy(io.Discard, tls.Client(client, config))
						}
					}()
					server, err := listener.Accept()
					require.NoError(t, err)
					require.ErrorContains(t, accept(node, server), "unknown authority")
					require.NoError(t, server.Close())
					time.Sleep(logthrottle.Interval / 10)
				}
				require.Equal(t, 2, strings.Count(log.String(), "rejected a client certificate"))
				require.Contains(t, log.String(), `certificate="\"caller\" (issuer`)
				require.Contains(t, log.String(), "suppressed=9")
			})
		})
	}
}
