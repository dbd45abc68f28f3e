package inbox

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrorsNameTheArgument(t *testing.T) {
	for args, want := range map[string]string{
		"-rows catchup": `unknown row "catchup"`, "-records 9999": "-records is 9999", "-nodes 2": "-nodes is 2",
		"-rows loss -nodes 1": "needs a follower", "-timeout 0s": "-timeout", "-rounds 0": "-rounds is 0",
		"backup": `unexpected argument "backup"`,
	} {
		_, err := parse(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}
