//go:build unix

package conformance

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

const (
	pythonVariable = "KVONCE_TEST_PYTHON"
	nodeVariable   = "KVONCE_TEST_NODE_DIR"
	javaVariable   = "KVONCE_TEST_JAVA_CLASSPATH"
)

// sdk is one client under test.
type sdk struct {
	name        string
	command     []string
	dir         string
	env         []string
	cancellable bool
	// tracksSending reports whether the SDK can detect that a timed-out attempt was still
	// connecting, and so was never sent. The HTTP clients of JavaScript and Java do not expose this.
	tracksSending bool
	// basic reports whether the SDK lacks watches, consistent listings and locks.
	basic bool
	// entities reports whether a message can have an entity and a sequence.
	entities bool
}

// installation locates one version of the SDKs. A language is disabled if its field is empty.
type installation struct {
	python, nodeDir string
	classpath       string
	env             []string // additional environment variables
	source          string   // the sdk directory of the same version, which has the drivers
}

// installedWithJava returns the SDKs that the environment enables, and skips the test if there are
// none.
func installedWithJava(t *testing.T) installation {
	in := installation{python: os.Getenv(pythonVariable), nodeDir: os.Getenv(nodeVariable),
		classpath: os.Getenv(javaVariable), source: doctest.Path(t, "sdk")}
	if in.python == "" && in.nodeDir == "" && in.classpath == "" {
		t.Skipf("set %s, %s or %s, or run .ci/sdk or .ci/java", pythonVariable, nodeVariable, javaVariable)
	}
	// The drivers, guides and applications read files of most directories.
	testcache.DependsOn(t, doctest.Path(t, "."))
	return in
}

// installed is for the tests of what only Python and TypeScript have.
func installed(t *testing.T) installation {
	in := installedWithJava(t)
	in.classpath = ""
	if in.python == "" && in.nodeDir == "" {
		t.Skipf("set %s or %s, or run .ci/sdk", pythonVariable, nodeVariable)
	}
	return in
}

func enabledSDKs(t *testing.T) []sdk { return installedWithJava(t).sdks(t) }

func (in installation) sdks(t *testing.T) (sdks []sdk) {
	if in.python != "" {
		command := func(mode string) []string {
			return []string{in.python, "-B", filepath.Join(in.source, "python/tests/driver.py"), mode}
		}
		sdks = append(sdks,
			sdk{name: "python-sync", command: command("sync"), env: in.env, tracksSending: true},
			sdk{name: "python-async", command: command("async"), env: in.env, cancellable: true, tracksSending: true})
	}
	if in.nodeDir != "" {
		script, err := os.ReadFile(filepath.Join(in.source, "typescript/test/driver.mjs"))
		require.NoError(t, err)
		// Node resolves the imports of --eval from the working directory, not from the source tree.
		command := []string{"node", "--input-type=module", "--eval", string(script)}
		sdks = append(sdks, sdk{name: "typescript", command: command, dir: in.nodeDir, cancellable: true})
	}
	if in.classpath != "" {
		sdks = append(sdks, sdk{name: "java", command: in.java("io.kvonce.Driver"), cancellable: true,
			basic: true, entities: true})
	}
	return sdks
}

// onePerLanguage leaves out one of the Python clients, except in a full run. The two share the code
// that builds requests and reads responses, which is all that depends on a node's version.
func onePerLanguage(sdks []sdk, omitted string) []sdk {
	return slow.Size(slices.DeleteFunc(slices.Clone(sdks), func(s sdk) bool { return s.name == omitted }), sdks)
}

// driver is a running driver process.
type driver struct {
	sdk
	process *os.Process
	stderr  lockedbuffer.Buffer
	exited  chan struct{} // closed when all of the driver's output has been dispatched
	// turns is for the cases that share the driver. Once a driver lags by attemptLimit, every call
	// opens another TLS connection, which makes it lag more. Few calls must therefore be in flight.
	turns turns

	inputMu sync.Mutex
	input   *json.Encoder

	callsMu sync.Mutex
	calls   []*call // indexed by request ID
}

func startDriver(t *testing.T, s sdk, caFile string) *driver {
	d := &driver{sdk: s, exited: make(chan struct{}), turns: make(turns, 3)}
	cmd := exec.Command(s.command[0], s.command[1:]...)
	cmd.Dir, cmd.Stderr = s.dir, &d.stderr
	cmd.Env = slices.Concat(os.Environ(), s.env, []string{"NODE_EXTRA_CA_CERTS=" + caFile})
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	d.process, d.input = cmd.Process, json.NewEncoder(stdin)
	go func() {
		defer close(d.exited)
		if err := d.dispatch(stdout); err != io.EOF {
			t.Errorf("%s driver: %v", s.name, err)
			_ = d.process.Kill() // the driver may already have exited
		}
		_ = cmd.Wait() // Drivers are always killed, so the exit status is irrelevant.
	}()
	t.Cleanup(func() {
		d.kill()
		if output := d.stderr.String(); output != "" {
			t.Logf("the %s driver wrote to standard error:\n%s", s.name, output)
		}
	})
	return d
}

// dispatch passes each line of the driver's output to the call that it belongs to.
func (d *driver) dispatch(output io.Reader) error {
	for decoder := json.NewDecoder(output); ; {
		var l line
		if err := decoder.Decode(&l); err != nil {
			return err
		}
		d.callsMu.Lock()
		calls := d.calls
		d.callsMu.Unlock()
		if l.ID < 0 || l.ID >= len(calls) {
			return fmt.Errorf("output for unknown request %d", l.ID)
		}
		calls[l.ID].receive(l)
	}
}

// send starts a request without waiting for its response.
func (d *driver) send(t *testing.T, request object) *call {
	c := &call{t: t, driver: d, request: request, done: make(chan struct{})}
	d.callsMu.Lock()
	c.id = len(d.calls)
	d.calls = append(d.calls, c)
	d.callsMu.Unlock()

	d.inputMu.Lock()
	defer d.inputMu.Unlock()
	// If the driver has exited, waiting for the call reports the error.
	_ = d.input.Encode(request.with(object{"id": c.id}))
	return c
}

// kill kills the driver and waits until all of its output has been dispatched.
func (d *driver) kill() {
	_ = d.process.Kill() // the driver may already have exited
	<-d.exited
}

func (d *driver) pause(t *testing.T)  { require.NoError(t, d.process.Signal(syscall.SIGSTOP)) }
func (d *driver) resume(t *testing.T) { require.NoError(t, d.process.Signal(syscall.SIGCONT)) }
