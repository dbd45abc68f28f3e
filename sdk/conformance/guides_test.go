//go:build unix

package conformance

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const (
	sharedGuide   = "docs/store/sdks.md"
	messagesGuide = "docs/messages/sdks.md"
)

func TestGuides(t *testing.T) {
	in := installedWithJava(t)
	machine.take(t)
	if in.classpath != "" {
		t.Run("java", func(t *testing.T) { testJavaGuide(t, in, sharedGuide) })
		t.Run("java leader kill", func(t *testing.T) { testFirstSample(t, "java", func(g guide) { runJava(t, in, g) }) })
		t.Run("java messages", func(t *testing.T) { testJavaGuide(t, in, messagesGuide) })
		t.Run("java SQL", func(t *testing.T) { testJavaGuide(t, in, javaSQLGuide) })
		t.Run("stored formats", func(t *testing.T) { testDocumentedHashes(t, in) })
	}
	if python := os.Getenv(pythonVariable); python != "" {
		t.Run("python", func(t *testing.T) { testPythonGuide(t, python, sharedGuide) })
		t.Run("python leader kill", func(t *testing.T) {
			testFirstSample(t, "python", func(g guide) { runPython(t, python, g) })
		})
		t.Run("python messages", func(t *testing.T) { testPythonGuide(t, python, messagesGuide) })
		t.Run("python install", func(t *testing.T) { testPythonInstall(t, python) })
	}
	if dir := os.Getenv(nodeVariable); dir != "" {
		t.Run("typescript", func(t *testing.T) { testTypeScriptGuide(t, dir, sharedGuide) })
		t.Run("typescript leader kill", func(t *testing.T) {
			testFirstSample(t, "ts", func(g guide) { runTypeScript(t, dir, g, true) })
		})
		t.Run("typescript messages", func(t *testing.T) { testTypeScriptGuide(t, dir, messagesGuide) })
	}
}

func testPythonGuide(t *testing.T, python, page string) {
	runPython(t, python, loadGuide(t, page, "python"))
}

func runPython(t *testing.T, python string, g guide) {
	p := project{t: t, dir: t.TempDir(), env: g.env}
	p.write("all.py", g.runnable+g.compileOnly)
	p.run(python, "-m", "py_compile", "all.py")
	p.write("guide.py", g.runnable)
	g.checkOutput(t, p.run(python, "-B", "guide.py"))
}

func testTypeScriptGuide(t *testing.T, nodeDir, page string) {
	// Checking the packages' declarations takes most of the time, and once is enough.
	runTypeScript(t, nodeDir, loadGuide(t, page, "ts"), page != sharedGuide)
}

func runTypeScript(t *testing.T, nodeDir string, g guide, skipLibCheck bool) {
	p := nodeProject(t, nodeDir, g.env)
	p.write("all.mts", g.runnable+g.compileOnly)
	p.write("guide.mts", g.runnable)
	p.write("tsconfig.json", `{"files": ["all.mts", "guide.mts"],
		"compilerOptions": {"strict": true, "module": "nodenext", "target": "es2022", "types": ["node"],
			"skipDefaultLibCheck": true}}`)
	p.run(filepath.Join(nodeDir, "node_modules/.bin/tsc"), "--skipLibCheck", strconv.FormatBool(skipLibCheck))
	g.checkOutput(t, p.run("node", "guide.mjs"))
}

// .ci/sdk and .ci/java run the guide's other install commands.
func testPythonInstall(t *testing.T, python string) {
	p := project{t: t, dir: t.TempDir()}
	p.run(python, "-m", "venv", "--without-pip", "env")
	bin := filepath.Join(p.dir, "env", "bin")
	// Inherit pip and the build backend. --system-site-packages would miss them if python is itself in
	// a virtual environment.
	site := p.run(filepath.Join(bin, "python"), "-c",
		"import os, sysconfig; print(os.path.relpath(sysconfig.get_path('purelib')), end='')")
	p.write(filepath.Join(site, "inherited.pth"), p.run(python, "-I", "-c", `import sys; print(*sys.path, sep="\n")`))
	p.env = []string{
		"PATH=" + bin + ":" + os.Getenv("PATH"), "PYTHONPATH=", "PIP_REQUIRE_VIRTUALENV=1", "PIP_NO_INDEX=1", "PIP_NO_CACHE_DIR=1",
		"PIP_NO_BUILD_ISOLATION=0", // pip inverts the meaning of this variable, so 0 disables build isolation.
	}
	p.install(sharedGuide, "python")
	require.Contains(t, p.run(filepath.Join(bin, "python"), "-c", "import kvonce; print(kvonce.__file__)"), p.dir)
}

// guide holds the code from a documentation page, rewritten to use a dedicated test cluster.
type guide struct {
	runnable, compileOnly string
	prints                []string
	env                   []string
}

// localAddress matches the HTTP addresses of `kvnode local`.
var localAddress = regexp.MustCompile(`127\.0\.0\.1:430[123]`)

func loadGuide(t *testing.T, page, language string) (g guide) {
	// One node stands in for all three, because the examples inject no faults.
	address := clustertest.Start(t, localcluster.Config{Nodes: 1}).Nodes()[0].HTTPAddress()
	if strings.Contains(doctest.Read(t, page), "client.session(") {
		address = hideOutcomes(t, address)
	}
	g.env = []string{"KVONCE_ENDPOINTS=http://" + address}
	for _, b := range doctest.AllBlocks(t, page) {
		text := localAddress.ReplaceAllString(b.Text, address)
		switch {
		case b.Marker == "prints", strings.HasPrefix(b.Marker, "prints-") && strings.Contains(b.Marker, "-"+language):
			g.prints = append(g.prints, strings.Split(strings.TrimSpace(text), "\n")...)
		case b.Language == language && b.Marker == "compile":
			g.compileOnly += text + "\n"
		case b.Language == language:
			g.runnable += text + "\n"
		}
	}
	require.NotEmpty(t, g.runnable, "%s has no %s block", page, language)
	return g
}

// hideOutcomes returns the address of a proxy that applies the writes with which the guide shows how
// to resolve an error, but responds to their first attempt with an error page. The SDKs do not retry
// that, so the outcome is unknown at once.
func hideOutcomes(t *testing.T, address string) string {
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	hiddenKeys := regexp.MustCompile(`visits|workers/1`)
	var hidden atomic.Bool
	var salts sync.Map
	server := newServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // forwarding an incomplete body fails
		r.Body = io.NopCloser(bytes.NewReader(body))
		salt := r.URL.Query().Get("salt")
		_, isRepeat := salts.LoadOrStore(salt, true)
		if salt == "" || isRepeat || !hiddenKeys.MatchString(r.URL.Path+string(body)) {
			node.ServeHTTP(w, r)
			return
		}
		node.ServeHTTP(httptest.NewRecorder(), r)
		hidden.Store(true)
		http.Error(w, "upstream failed", http.StatusFailedDependency)
	}))
	server.Start()
	t.Cleanup(func() {
		server.Close()
		require.True(t, hidden.Load(), "the page made no write that it resolves")
	})
	return server.Listener.Addr().String()
}

func (g guide) checkOutput(t *testing.T, output string) {
	pattern := "(?ms)"
	for _, line := range g.prints {
		pattern += "^" + regexp.QuoteMeta(line) + "$.*"
	}
	require.Regexp(t, pattern, output)
}

// project is a directory that simulates a user's project.
type project struct {
	t   *testing.T
	dir string
	env []string
}

// nodeProject creates a project below nodeDir, because imports resolve only there.
func nodeProject(t *testing.T, nodeDir string, env []string) project {
	dir, err := os.MkdirTemp(nodeDir, ".project")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return project{t: t, dir: dir, env: env}
}

func (p project) write(name, text string) {
	path := filepath.Join(p.dir, name)
	require.NoError(p.t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(p.t, os.WriteFile(path, []byte(text), 0o600))
}

// run runs a command that must succeed, and returns its standard output.
func (p project) run(name string, args ...string) string {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 5*waitTimeout) // compilers are slow on a loaded machine
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Env, cmd.Stderr = p.dir, append(os.Environ(), p.env...), &stderr
	output, err := cmd.Output()
	require.NoError(p.t, err, "%s %q:\n%s%s", name, args, output, &stderr)
	return string(output)
}

// install runs a page's install commands that start with tool. It uses a copy of the SDKs that
// contains no build output.
func (p project) install(page, tool string) {
	repository, clone := project{t: p.t, dir: doctest.Path(p.t, ".")}, project{t: p.t, dir: p.t.TempDir()}
	for name := range strings.FieldsSeq(repository.run("git", "ls-files", "--cached", "--others", "--exclude-standard", "sdk")) {
		clone.write(name, doctest.Read(p.t, name))
	}
	for _, b := range doctest.Blocks(p.t, page, "sdk-install") {
		require.Regexp(p.t, "^(python|npm|mvn) ", b.Text, "no test or CI script runs this block")
		if strings.HasPrefix(b.Text, tool+" ") {
			p.run("bash", "-euo", "pipefail", "-c", strings.ReplaceAll(b.Text, "/path/to/kvonce", clone.dir))
		}
	}
}
