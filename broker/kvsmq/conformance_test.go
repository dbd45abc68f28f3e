package kvsmq_test

import (
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/smqdriver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/smqserver"
)

func TestMain(m *testing.M) { conformance.Main(m, smqdriver.Connect) }

func TestConformance(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	conformance.Run(t, smqdriver.FromEnvironment(t))
}

func TestMixedRun(t *testing.T) {
	slow.FullOnly(t)
	t.Parallel()
	conformance.RunMixed(t, smqdriver.Start(t), conformance.Subject{})
}

// The test server stands in for the account. To save time, this binary runs one case.
func TestDocumentedCommandForAnAccount(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	account := &smqserver.Server{}
	server := httptest.NewServer(account)
	defer server.Close()
	variables, arguments, _ := strings.Cut(doctest.Commands(t, "broker/kvsmq/README.md", "smq-account")[0], "go test ")
	require.Equal(t, "-count=1 -timeout 30m -run '^TestConformance$' ./broker/kvsmq", arguments)
	values := map[string]string{"ENDPOINT": server.URL, "KEY_ID": smqserver.TemporaryKeyID, "SECRET": smqserver.Secret}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestConformance$/^duplicates$")
	cmd.Env = append(os.Environ(), slow.Variable+"=", "KVONCE_SMQ_ENDPOINT=", "KVONCE_SMQ_SECURITY_TOKEN="+smqserver.Token)
	cmd.Env = append(cmd.Env, strings.Fields(os.Expand(variables, func(name string) string { return values[name] }))...)
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Positive(t, account.Requests.Load())
}
