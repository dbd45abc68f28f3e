package relayprocess

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// The variables that enable a language. sdk/conformance/README.md describes them.
const (
	pythonVariable = "KVONCE_TEST_PYTHON"
	nodeVariable   = "KVONCE_TEST_NODE_DIR"
	javaVariable   = "KVONCE_TEST_JAVA_CLASSPATH"
)

// Program is the relay of one language and version. It is built when it is first started.
type Program struct {
	Name     string // such as "python" or "python 0.10.0"
	Dialects []sqloutbox.Dialect
	command  func() (command, error)
}

type command struct {
	args, env []string
	dir       string
}

// builder prepares the programs of one version.
type builder struct {
	dir      string // for the results
	testdata string
	source   string // the root of the version's source code
	released bool
}

// Programs returns the relay in Go, followed by those of the SDKs that the environment enables. The
// version is a released commit, or "" for the working tree. The programs are built in dir. The working
// directory must be that of a package next to this one.
func Programs(dir, version string) (programs []*Program) {
	prepare := sync.OnceValues(func() (builder, error) { return newBuilder(dir, version) })
	all := []sqloutbox.Dialect{sqloutbox.Postgres, sqloutbox.MySQL, sqloutbox.SQLite}
	add := func(language string, dialects []sqloutbox.Dialect, build func(builder) (command, error)) {
		name := strings.TrimSpace(language + " " + released.Numbers[version])
		programs = append(programs, &Program{name, dialects, sync.OnceValues(func() (command, error) {
			b, err := prepare()
			if err != nil {
				return command{}, err
			}
			return build(b)
		})})
	}
	add("go", all, builder.buildGo)
	if os.Getenv(pythonVariable) != "" {
		add("python", all, builder.buildPython)
	}
	if os.Getenv(nodeVariable) != "" {
		add("typescript", all[:1], builder.buildTypeScript)
	}
	if os.Getenv(javaVariable) != "" {
		add("java", all, builder.buildJava)
	}
	return programs
}

func newBuilder(dir, version string) (b builder, err error) {
	if b.source, err = filepath.Abs("../../.."); err != nil {
		return b, err
	}
	b.testdata, b.released = filepath.Join(b.source, "tests/sql/relayprocess/testdata"), version != ""
	if b.dir, err = os.MkdirTemp(dir, "relays"); err != nil || !b.released {
		return b, err
	}
	b.source = filepath.Join(b.dir, "source")
	return b, errors.Join(os.Mkdir(b.source, 0o700), released.Source(context.Background(), version, b.source))
}

// buildGo uses the test's own flags, so that it shares the compiled packages and the race detector.
func (b builder) buildGo() (command, error) {
	binary := filepath.Join(b.dir, "relay")
	args := []string{"go", "build", "-o", binary}
	info, _ := debug.ReadBuildInfo()
	for _, setting := range info.Settings {
		if setting.Key == "-race" || setting.Key == "-tags" {
			args = append(args, setting.Key+"="+setting.Value)
		}
	}
	args = append(args, filepath.Join(b.testdata, "main.go"))
	return command{args: []string{binary}}, run(filepath.Join(b.source, "tests/sql"), args...)
}

func (b builder) buildPython() (command, error) {
	c := command{args: []string{os.Getenv(pythonVariable), "-B", filepath.Join(b.testdata, "relay.py")}}
	if b.released {
		c.env = []string{"PYTHONPATH=" + filepath.Join(b.source, "sdk/python/src")}
	}
	return c, nil
}

func (b builder) buildTypeScript() (command, error) {
	// Node resolves the imports of --eval from the working directory, where a package can import itself.
	script, err := os.ReadFile(filepath.Join(b.testdata, "relay.mjs"))
	c := command{args: []string{"node", "--input-type=module", "--eval", string(script)}, dir: os.Getenv(nodeVariable)}
	if err != nil || !b.released {
		return c, err
	}
	modules := filepath.Join(c.dir, "node_modules")
	c.dir = filepath.Join(b.source, "sdk/typescript")
	return c, errors.Join(os.Symlink(modules, filepath.Join(c.dir, "node_modules")),
		run(c.dir, filepath.Join(modules, ".bin/tsc"), "--noCheck"))
}

func (b builder) buildJava() (command, error) {
	classes, classpath := filepath.Join(b.dir, "classes"), filepath.SplitList(os.Getenv(javaVariable))
	sources := []string{filepath.Join(b.testdata, "RelayProgram.java")}
	if b.released {
		classpath = slices.DeleteFunc(classpath, func(entry string) bool { // Only the dependencies remain.
			return filepath.Ext(entry) != ".jar" || strings.HasPrefix(filepath.Base(entry), "kvonce-")
		})
		client, _ := filepath.Glob(filepath.Join(b.source, "sdk/java/client/src/main/java/io/kvonce/*.java"))
		sources = append(sources, client...)
		statements := os.DirFS(filepath.Join(b.source, "client/sqloutbox/sql"))
		if err := os.CopyFS(filepath.Join(classes, "io/kvonce/sql/outbox"), statements); err != nil {
			return command{}, err
		}
	}
	path := strings.Join(append(classpath, classes), string(filepath.ListSeparator))
	// These options make a short-lived JVM cheap, and keep its warnings out of standard output.
	c := command{args: []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx256m",
		"-Xlog:disable", "-Xlog:all=warning:stderr", "-cp", path, "RelayProgram"}}
	return c, run(b.dir, append([]string{"javac", "-J-XX:TieredStopAtLevel=1", "-encoding", "UTF-8", "-proc:none",
		"-cp", path, "-d", classes}, sources...)...)
}

func run(dir string, args ...string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", args[0], err, output)
	}
	return nil
}
