// Package logtest checks that an example logs no warning that its test did not provoke.
package logtest

import (
	"io"
	"log"
	"regexp"
	"strings"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// DeadLetters matches the warnings about the malformed messages that the tests send.
const DeadLetters = `moved to the dead-letter target|dead letter left intact|decision\.status=dead`

// delays matches the warnings that a busy machine can cause, whatever the example's settings are.
const delays = `no response from the server|has not (begun|finished)|inbox is slow|still unfinished|deadline exceeded`

var warning = regexp.MustCompile(`WARN|ERROR|Warning`)

// Writer returns a destination for a program's log. When the test ends, it fails for each warning
// that matches none of the expected patterns.
func Writer(t *testing.T, expected ...string) io.Writer {
	allowed := regexp.MustCompile(strings.Join(append(expected, delays), "|"))
	var output lockedbuffer.Buffer
	t.Cleanup(func() {
		for line := range strings.Lines(output.String()) {
			if warning.MatchString(line) && !allowed.MatchString(line) {
				t.Errorf("unexpected warning: %s", line)
			}
		}
	})
	return io.MultiWriter(&output, t.Output())
}

// Watch sends the default logger's output to a [Writer]. The test must not be parallel.
func Watch(t *testing.T, expected ...string) {
	previous := log.Writer()
	log.SetOutput(Writer(t, expected...))
	t.Cleanup(func() { log.SetOutput(previous) })
}
