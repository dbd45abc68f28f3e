// Package relayprocess runs an outbox relay of any language and version as a subprocess, whose
// publisher asks the test what to do.
//
// The programs are in testdata, and get their settings from RELAY_* environment variables. A program
// writes the line "ready", and then one line for each attempt, with these fields between tabs: a call
// number, the event's key, topic, order key and body, the attempt's number, and the event's age in
// milliseconds. The test responds with the call number, "confirm", "fail" or "giveup", and a reason.
// The program exits when its input is closed.
package relayprocess

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// Settings configures a relay.
type Settings struct {
	Address
	Outbox      string
	Concurrency int           // The default is 100.
	Timeout     time.Duration // The default is longer than any test.
	Destination string
}

// Attempt is one call of a relay's publisher.
type Attempt struct {
	sqloutbox.Event
	Number int
	Age    time.Duration
}

// Publisher decides an attempt's result, and can return [consume.GiveUp]. Its context ends when the
// process does.
type Publisher func(context.Context, Attempt) error

// Process is a running relay.
type Process struct {
	Pid int

	t       testing.TB
	cmd     *exec.Cmd
	log     lockedbuffer.Buffer
	ready   chan struct{}
	exited  chan struct{}
	stopped sync.Once
}

// Start runs a relay until Kill is called or the test ends. The test fails if it exits before that.
func (p *Program) Start(t testing.TB, s Settings, publish Publisher) *Process {
	command, err := p.command()
	require.NoError(t, err)
	cmd := exec.Command(command.args[0], command.args[1:]...)
	process := &Process{t: t, cmd: cmd, ready: make(chan struct{}), exited: make(chan struct{})}
	cmd.Dir, cmd.Env, cmd.Stderr = command.dir, slices.Concat(os.Environ(), command.env, s.environment()), &process.log
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	process.Pid = cmd.Process.Pid
	go process.serve(output, input, publish)
	t.Cleanup(func() {
		process.Kill()
		if log := process.Log(); t.Failed() {
			t.Logf("the log of the relay in %s:\n%s", p.Name, log[max(0, len(log)-3000):])
		}
	})
	return process
}

func (s Settings) environment() []string {
	return []string{"RELAY_DIALECT=" + string(s.Dialect), fmt.Sprint("RELAY_PORT=", s.Port), "RELAY_DATABASE=" + s.Name,
		"RELAY_OUTBOX=" + s.Outbox, "RELAY_DESTINATION=" + s.Destination,
		fmt.Sprint("RELAY_CONCURRENCY=", cmp.Or(s.Concurrency, 100)),
		fmt.Sprint("RELAY_TIMEOUT_MS=", cmp.Or(s.Timeout, time.Hour).Milliseconds()),
		"LC_ALL=C.UTF-8", "GORACE=halt_on_error=1"}
}

func (p *Process) serve(requests io.Reader, responses io.Writer, publish Publisher) {
	defer close(p.exited)
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for lines := bufio.NewReader(requests); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		if fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t"); fields[0] == "ready" {
			close(p.ready)
		} else if assert.Len(p.t, fields, 7) {
			// A file does not interleave concurrent writes, and an error means that the process has ended.
			calls.Go(func() { _, _ = io.WriteString(responses, response(fields[0], publish(ctx, p.parse(fields)))) })
		}
	}
}

func (p *Process) parse(fields []string) Attempt {
	number, err := strconv.Atoi(fields[5])
	assert.NoError(p.t, err)
	age, err := time.ParseDuration(fields[6] + "ms")
	assert.NoError(p.t, err)
	return Attempt{sqloutbox.Event{Key: fields[1], Topic: fields[2], OrderKey: fields[3], Body: []byte(fields[4])}, number, age}
}

func response(call string, err error) string {
	if err == nil {
		return call + "\tconfirm\t\n"
	}
	verdict := "fail"
	if consume.HandlerGaveUp(err) {
		verdict = "giveup"
	}
	return call + "\t" + verdict + "\t" + strings.Join(strings.Fields(err.Error()), " ") + "\n"
}

// IsReady reports whether the program has got as far as calling the relay.
func (p *Process) IsReady() bool { return isClosed(p.ready) }

// HasExited reports whether the process has ended.
func (p *Process) HasExited() bool { return isClosed(p.exited) }

// Log returns what the relay has logged.
func (p *Process) Log() string { return p.log.String() }

// Kill ends the process, and waits for its publishers.
func (p *Process) Kill() {
	p.stopped.Do(func() {
		assert.False(p.t, p.HasExited(), "the relay exited unexpectedly")
		_ = p.cmd.Process.Kill()
		<-p.exited
		_ = p.cmd.Wait() // An error is expected, because of the signal.
	})
}

// Wait replaces Kill for a relay that is expected to exit.
func (p *Process) Wait() {
	p.stopped.Do(func() {
		<-p.exited
		_ = p.cmd.Wait() // The log has the relay's error.
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
