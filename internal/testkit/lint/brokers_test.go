package lint

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

func TestBrokerLibraryIsLinkedOnlyByItsAdapter(t *testing.T) {
	t.Parallel()
	libraries := map[string]string{
		"broker/kvkafka":      "github.com/twmb/",
		"broker/kvnats":       "github.com/nats-io/",
		"broker/kvrabbitmq":   "github.com/rabbitmq/",
		"broker/kvservicebus": "github.com/Azure/",
		"broker/kvsqs":        "github.com/aws/aws-sdk-go-v2/service/sqs",
	}
	args := []string{"list", "-f", "{{.ImportPath}} {{.Deps}}", module + "client/...", module + "cmd/..."}
	for adapter := range libraries {
		args = append(args, module+adapter)
	}
	testcache.DependsOn(t, root)
	out, err := exec.Command("go", args...).Output()
	require.NoError(t, err)
	require.Contains(t, string(out), module+"client [")
	for line := range strings.Lines(string(out)) {
		name, dependencies, _ := strings.Cut(line, " ")
		for adapter, library := range libraries {
			assert.Equal(t, name == module+adapter, strings.Contains(dependencies, library), "%s and %s", name, library)
		}
		// The node finds its backup's credentials with the rest of that SDK.
		if name != module+"broker/kvsqs" && name != module+"cmd/kvnode" {
			assert.NotContains(t, dependencies, "github.com/aws/", name)
		}
	}
}

// Modules that import this one ignore its replace directives, so go get would not work if this
// module needed such a directive.
func TestModuleHasNoReplaceDirective(t *testing.T) {
	require.NotContains(t, doctest.Read(t, "go.mod"), "=>")
}
