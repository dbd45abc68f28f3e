package kvservicebus_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestMain(m *testing.M) { conformance.Main(m, servicebusdriver.Connect) }

func TestConformance(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	conformance.Run(t, servicebusdriver.Start(t))
}

func TestMixedRun(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunMixed(t, servicebusdriver.Start(t), conformance.Subject{})
}

// The test server plays a user's namespace, with TLS and the administration API.
func TestConformanceInOwnNamespace(t *testing.T) {
	slow.Test(t)
	if runtime.GOOS != "linux" {
		t.Skip("it needs SSL_CERT_FILE")
	}
	t.Parallel()
	require.Contains(t, doctest.Read(t, "broker/kvservicebus/README.md"), servicebusdriver.AccountVariable+"=")
	server, roots := servicebusdriver.StartServer(t), filepath.Join(t.TempDir(), "roots.pem")
	require.NoError(t, os.WriteFile(roots, server.Certificate, 0o600))
	suite := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", "^TestConformance$/^poison$")
	suite.Env = append(os.Environ(), "SSL_CERT_FILE="+roots,
		servicebusdriver.AccountVariable+"="+strings.TrimSuffix(server.ConnectionString(), ";UseDevelopmentEmulator=true"))
	output, err := suite.CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Contains(t, string(output), "created the queue poison-")
}
