package fleet

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrorsNameTheArgument(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for args, want := range map[string]string{
		"-cases start -rounds 0": "-rounds is 0", "-cases crash": `unknown case "crash"`, "-processes -1": "-processes",
		"-systems consul": `unknown system "consul"`, "-rate -1": "-rate", "-cases kill": "install HAProxy",
	} {
		_, err := parse(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}
