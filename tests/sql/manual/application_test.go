//go:build unix

package manual

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

const (
	consumersGuide  = "docs/brokers/sdks.md"
	taskQueuesGuide = "docs/brokers/task-queues.md"
)

type language struct {
	fence, extension string
	// faults has pairs of old and new text that add testdata's faults to the printed handler.
	faults []string
	lease  []string // makes the lease depend on the process
}

var python = language{
	fence:     "python",
	extension: ".py",
	faults:    []string{"import kvonce\n", "import faults, kvonce\n", "handler=debit", "handler=faults.after(debit)"},
	lease:     []string{"lease=10", "lease=faults.LEASE"},
}

var node = language{
	fence:     "js",
	extension: ".mjs",
	faults: []string{"\nexport const", "import { injectFault, LEASE_MS } from './faults.mjs';\nexport const",
		"\n  },\n", "\n    return injectFault(message);\n  },\n"},
	lease: []string{"leaseMs: 10_000", "leaseMs: LEASE_MS"},
}

// An application is a directory with the manual's code. Its consumer and its queue have its name.
type application struct {
	language
	t         *testing.T
	name, dir string
	env       []string
	onCluster bool
	ledger    func() []payment
	expire    func(key string) // only with the SQL inbox
	output    lockedbuffer.Buffer
}

func newApplication(t *testing.T, name string, l language, store string, s *servers) *application {
	a := &application{language: l, t: t, name: name, dir: t.TempDir(), onCluster: store == "cluster"}
	a.env = []string{"HOME=" + a.dir, "PATH=" + os.Getenv("PATH"), "PYTHONPATH=" + os.Getenv("PYTHONPATH")}
	t.Cleanup(func() {
		if output := a.output.String(); t.Failed() {
			t.Log("the end of the output:\n" + output[max(0, len(output)-8000):])
		}
	})
	require.NoError(t, os.CopyFS(a.dir, os.DirFS("testdata")))
	a.link(os.Getenv("KVONCE_TEST_NODE_DIR"), "kvonce", "pg")
	a.link(filepath.Join(os.Getenv(brokerserver.Variable), "bullmq"), "bullmq", "@aws-sdk")
	if a.onCluster {
		a.useCluster(s.stores)
		a.copySample(consumersGuide, "cluster-consumer", slices.Concat(a.faults, a.lease)...)
	} else {
		a.useDatabase(s.stores)
		a.copySample(consumersGuide, "sql-consumer", a.faults...)
	}
	return a
}

func (a *application) path(name string) string { return filepath.Join(a.dir, name) }

func (a *application) write(name, text string) {
	require.NoError(a.t, os.WriteFile(a.path(name), []byte(text), 0o600))
}

func (a *application) link(project string, packages ...string) {
	require.NoError(a.t, os.MkdirAll(a.path("node_modules"), 0o700))
	for _, name := range packages {
		require.NoError(a.t, os.Symlink(filepath.Join(project, "node_modules", name), a.path("node_modules/"+name)))
	}
}

func (a *application) isPython() bool { return a.fence == python.fence }

// sampleBlocks returns a page's samples. The manual prints no worker for KafkaJS, so that one comes
// from testdata.
func sampleBlocks(t *testing.T, page, marker string) []doctest.Block {
	blocks := doctest.Blocks(t, page, marker)
	if page == consumersGuide && marker == "kafka-worker" {
		text := doctest.Read(t, "tests/sql/manual/testdata/kafkajs-worker.mjs")
		blocks = append(blocks, doctest.Block{Marker: marker, Language: node.fence, Text: text})
	}
	return blocks
}

// printed returns a sample in the application's language, with the application's names.
func (a *application) printed(page, marker string) string {
	blocks := sampleBlocks(a.t, page, marker)
	i := slices.IndexFunc(blocks, func(b doctest.Block) bool { return b.Language == a.fence })
	require.NotEqual(a.t, -1, i, "%s has no %s sample %q", page, a.fence, marker)
	return strings.NewReplacer(`"payments`, `"`+a.name, `"debits`, `"`+a.name).Replace(blocks[i].Text)
}

// copySample writes a sample to the file that its first line names, and returns its text. The edits
// are pairs of old and new text.
func (a *application) copySample(page, marker string, edits ...string) string {
	text := a.printed(page, marker)
	for edit := range slices.Chunk(edits, 2) {
		require.Contains(a.t, text, edit[0])
		text = strings.Replace(text, edit[0], edit[1], 1)
	}
	comment, _, _ := strings.Cut(text, "\n")
	a.write(strings.TrimLeft(comment, "#/ "), text)
	return text
}

func (a *application) interpreter() string {
	if a.isPython() {
		return os.Getenv("KVONCE_TEST_PYTHON")
	}
	return "node"
}

// script returns the command that runs one of the application's files.
func (a *application) script(name string, arguments ...string) []string {
	return append([]string{a.interpreter(), name + a.extension}, arguments...)
}

func (a *application) run(command ...string) string {
	ctx, cancel := context.WithTimeout(a.t.Context(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir, cmd.Env = a.dir, a.env
	output, err := cmd.CombinedOutput()
	require.NoError(a.t, err, "%q: %s", command, output)
	return string(output)
}

// start runs a command until the test ends. It and its children also end with the test binary,
// which holds their input.
func (a *application) start(command ...string) {
	cmd := exec.Command("sh", append([]string{"-c", `"$@" & read -r _; kill -KILL 0`, "sh"}, command...)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = a.dir, a.env, &a.output, &a.output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	input, err := cmd.StdinPipe()
	require.NoError(a.t, err)
	require.NoError(a.t, cmd.Start())
	a.t.Cleanup(func() {
		_ = input.Close()
		_ = cmd.Wait() // It is always killed.
	})
}

// keepRunning starts a worker, and restarts it after its kill. Any other exit fails the test.
func (a *application) keepRunning(command ...string) {
	const script = `"$@"; [ $? = 137 ] && "$@"; echo "` + exitLine + `"`
	a.start(append([]string{"sh", "-c", script, "sh"}, command...)...)
}

const exitLine = "the worker has exited"

func (a *application) hasLogged(text string) bool { return strings.Contains(a.output.String(), text) }

func (a *application) poll(condition func() bool) bool {
	a.t.Helper()
	for deadline := time.Now().Add(waitTimeout); !condition(); time.Sleep(pollEvery) {
		require.False(a.t, a.hasLogged(exitLine), exitLine)
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func (a *application) await(what string, condition func() bool) {
	a.t.Helper()
	require.True(a.t, a.poll(condition), "timed out waiting until %s", what)
}

func (a *application) awaitLedger(want []payment) {
	a.t.Helper()
	a.poll(func() bool { return len(a.ledger()) >= len(want) })
	require.ElementsMatch(a.t, want, a.ledger())
}
