//go:build unix

package main

import (
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

const containersPage = "docs/operations/containers.md"

// Go modules that contain the JSON schemas for the deployment files.
const (
	composeSchemas    = "github.com/compose-spec/compose-go/v2@v2.16.2"
	kubernetesSchemas = "sigs.k8s.io/kubectl-validate@v0.0.4"
)

// schema compiles a JSON schema from a file in a Go module. The pointer argument locates the schema
// within the file. If strict is true, the schema rejects unknown fields.
func schema(t *testing.T, module, file, pointer string, strict bool) *jsonschema.Schema {
	out, err := exec.Command("go", "mod", "download", "-json", module).Output()
	require.NoError(t, err, "%s", out)
	var at struct{ Dir string }
	require.NoError(t, json.Unmarshal(out, &at))
	text, err := os.Open(filepath.Join(at.Dir, file))
	require.NoError(t, err)
	defer text.Close()
	doc, err := jsonschema.UnmarshalJSON(text)
	require.NoError(t, err)
	if strict {
		rejectUnknownFields(doc)
	}
	c := jsonschema.NewCompiler()
	require.NoError(t, c.AddResource(file, doc))
	s, err := c.Compile(file + pointer)
	require.NoError(t, err)
	return s
}

// rejectUnknownFields changes the object schemas in doc to reject fields that they do not define.
func rejectUnknownFields(doc any) {
	switch doc := doc.(type) {
	case []any:
		for _, x := range doc {
			rejectUnknownFields(x)
		}
	case map[string]any:
		_, object := doc["properties"].(map[string]any)
		if _, specified := doc["additionalProperties"]; object && !specified {
			doc["additionalProperties"] = false
		}
		for _, x := range doc {
			rejectUnknownFields(x)
		}
	}
}

// asJSON converts a value decoded from YAML to the form that the schema validator expects.
func asJSON(t *testing.T, value any) any {
	text, err := json.Marshal(value)
	require.NoError(t, err)
	out, err := jsonschema.UnmarshalJSON(strings.NewReader(string(text)))
	require.NoError(t, err)
	return out
}

// image is a directory that simulates the container image built by the Dockerfile.
type image struct {
	root        string
	env, health []string
	publicCAs   string // the file that the Dockerfile copies the public CAs to
}

// instruction returns the arguments of the last Dockerfile instruction with the given keyword.
func instruction(t *testing.T, file, word string) string {
	found := regexp.MustCompile(`(?m)^`+word+` (.*)$`).FindAllStringSubmatch(file, -1)
	require.NotEmpty(t, found, word)
	return found[len(found)-1][1]
}

// newImage follows the Dockerfile's instructions to build the image in a directory, without a
// container runtime.
func newImage(t *testing.T) *image {
	text, err := os.ReadFile(deploy + "Dockerfile")
	require.NoError(t, err)
	file := strings.ReplaceAll(string(text), "\\\n", "")
	i := &image{root: t.TempDir(), env: strings.Fields(instruction(t, file, "ENV"))}
	require.NoError(t, os.Chmod(i.root, 0o755))
	build := regexp.MustCompile(`CGO_ENABLED=0 go build .*`).FindString(file)
	testcache.DependsOnBuild(t, repository, "./cmd/...")
	cmd := exec.Command("sh", "-c", strings.ReplaceAll(build, "/out/", i.root+"/usr/bin/"))
	cmd.Dir = "../.."
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	_, health, _ := strings.Cut(instruction(t, file, "HEALTHCHECK"), "CMD ")
	require.NoError(t, json.Unmarshal([]byte(health), &i.health))
	cas := regexp.MustCompile(`COPY --from=build \S*/(ca-certificates.crt) (\S+)`).FindStringSubmatch(file)
	require.NotNil(t, cas, "the image needs the public CAs")
	i.publicCAs = filepath.Join(i.root, cas[2], cas[1])
	require.NoError(t, os.MkdirAll(filepath.Dir(i.publicCAs), 0o755))
	if strings.Contains(file, "install -d -m 1777 /base/tmp") && strings.Contains(file, "COPY --from=build /base/ /\n") {
		requireCommand(t, "install", "-d", "-m", "1777", filepath.Join(i.root, "tmp"))
	}
	data := filepath.Join(i.root, instruction(t, file, "VOLUME"))
	require.NoError(t, os.MkdirAll(data, 0o755))
	require.Equal(t, "65532:65532", instruction(t, file, "USER"))
	require.NoError(t, os.Chown(data, 65532, 65532))
	return i
}

// command returns a command that runs one of the image's programs as the image's user, in a chroot.
func (i *image) command(args ...string) *exec.Cmd {
	cmd := exec.Command("/usr/bin/"+args[0], args[1:]...)
	cmd.Dir, cmd.Env = "/", i.env
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: i.root, Credential: &syscall.Credential{Uid: 65532, Gid: 65532}}
	return cmd
}

// The binaries that the Dockerfile builds have no runtime dependencies, and the image's health
// check passes once the node is ready.
func TestContainerImageRunsNode(t *testing.T) {
	slow.Test(t)
	if os.Getuid() != 0 {
		t.Skip("chroot requires root")
	}
	i, base := newImage(t), freeport.Block(t)
	require.Error(t, i.command(i.health...).Run(), "the health check must fail without a node")
	requireCommand(t, "install", "-d", "-o", "65532", filepath.Join(i.root, "backup"))
	node := i.command("kvnode", "--id=n1", "--initial-cluster=n1="+freeport.Address(base+2), "--backup-to=/backup",
		"--listen-client="+freeport.Address(base+1), "--listen-raft="+freeport.Address(base+2), "--listen-http="+freeport.Address(base+3))
	node.Stdout, node.Stderr = t.Output(), t.Output()
	require.NoError(t, node.Start())
	defer func() { _ = node.Process.Kill(); _ = node.Wait() }()
	require.Eventually(t, func() bool { return i.command(i.health...).Run() == nil }, clustertest.ReadyTimeout, 100*time.Millisecond)
	out, err := i.command("kvclient", "--endpoints", freeport.Address(base+1), "put", "greeting", "olá").CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		out, err := i.command("kvnode", "backup", "verify", "/backup").CombinedOutput()
		require.NoError(t, err, "%s", out)
	}, clustertest.ReadyTimeout, 200*time.Millisecond)
	require.NoError(t, node.Process.Signal(syscall.SIGTERM))
	require.NoError(t, node.Wait())
	requireTrustsPublicCAs(t, i)
}

// requireTrustsPublicCAs checks that kvnode reaches an S3 endpoint whose CA is among the image's.
func requireTrustsPublicCAs(t *testing.T, i *image) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
	}))
	defer server.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	require.NoError(t, os.WriteFile(i.publicCAs, ca, 0o644))
	check := i.command("kvnode", "config", "check", "--id=n1", "--data-dir=/var/lib/kvonce",
		"--backup-to=s3://bucket", "--test-backup-store")
	check.Env = s3server.Env(server.URL)
	out, _ := check.CombinedOutput()
	require.Contains(t, string(out), "access denied (AccessDenied")
}

// requireValidConfig checks that a node in the image would accept these arguments and environment
// variables.
func requireValidConfig(t *testing.T, env []string, args ...string) {
	t.Helper()
	text, err := os.ReadFile(deploy + "Dockerfile")
	require.NoError(t, err)
	image := strings.Fields(instruction(t, strings.ReplaceAll(string(text), "\\\n", ""), "ENV"))
	code, _, errs := runMain(append(image, env...), append([]string{"config", "check", "--data-dir", t.TempDir()}, args...)...)
	require.Zero(t, code, errs)
}

func TestComposeFileIsValid(t *testing.T) {
	text, err := os.ReadFile(deploy + "compose.yaml")
	require.NoError(t, err)
	var file struct {
		Services map[string]struct{ Environment map[string]string }
	}
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.Len(t, file.Services, 3)
	for name, s := range file.Services {
		require.Equal(t, name, s.Environment["KVNODE_ID"])
		var env []string
		for variable, value := range s.Environment {
			env = append(env, variable+"="+value)
		}
		requireValidConfig(t, env)
	}
	slow.Test(t) // the rest of the test downloads the schema
	var whole map[string]any
	require.NoError(t, yaml.Unmarshal(text, &whole))
	require.NoError(t, schema(t, composeSchemas, "schema/compose-spec.json", "", false).Validate(asJSON(t, whole)))
}

// container holds the fields of a pod's container that the tests use.
type container struct {
	Args []string
	Env  []struct{ Name, Value string }
	// EnvFrom names the Secrets whose keys become environment variables.
	EnvFrom []struct {
		SecretRef struct{ Name string } `yaml:"secretRef"`
	} `yaml:"envFrom"`
}

// environment returns the container's environment variables in the form NAME=value, with
// placeholders replaced in the values.
func (c container) environment(r *strings.Replacer) (env []string) {
	for _, e := range c.Env {
		env = append(env, e.Name+"="+r.Replace(e.Value))
	}
	return env
}

// object holds the fields of a Kubernetes object that the tests use.
type object struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string
	Data       map[string]string
	Spec       struct {
		Replicas int
		Template struct {
			Spec struct{ Containers []container }
		}
	}
}

// objects decodes the Kubernetes manifest and returns each object both as a struct and in generic
// form.
func objects(t *testing.T) (parsed []object, raw []any) {
	file, err := os.Open(deploy + "kubernetes.yaml")
	require.NoError(t, err)
	defer file.Close()
	for d := yaml.NewDecoder(file); ; {
		var n yaml.Node
		if err := d.Decode(&n); errors.Is(err, io.EOF) {
			return parsed, raw
		} else {
			require.NoError(t, err)
		}
		var o object
		var w any
		require.NoError(t, n.Decode(&o))
		require.NoError(t, n.Decode(&w))
		parsed, raw = append(parsed, o), append(raw, w)
	}
}

// Each pod has its own configuration file, which is valid together with the certificate that the
// documented commands create.
func TestKubernetesPodConfigsAreValid(t *testing.T) {
	dir := t.TempDir()
	for _, command := range doctest.Commands(t, containersPage, "kubernetes-certificates") {
		args := strings.Fields(strings.NewReplacer("NAMESPACE", "shop", "'", "").Replace(command))[1:]
		code, _, errs := runMain(nil, append(args, "--dir", dir)...)
		require.Zero(t, code, errs)
	}
	known, _ := objects(t)
	pods := 0
	for _, o := range known {
		for name, text := range o.Data {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		}
		for pods = range o.Spec.Replicas {
			pod := strings.NewReplacer("$(POD)", fmt.Sprint("kvonce-", pods), "$(NAMESPACE)", "shop", "/etc/kvonce", dir, "/tls", dir)
			var args []string
			for _, a := range o.Spec.Template.Spec.Containers[0].Args {
				args = append(args, pod.Replace(a))
			}
			require.Contains(t, args, "--require-tls")
			require.Contains(t, args, "--initial-auth")
			requireValidConfig(t, o.Spec.Template.Spec.Containers[0].environment(pod), args...)
		}
	}
	require.Equal(t, 2, pods)
}

func TestKubernetesManifestsMatchSchemas(t *testing.T) {
	slow.Test(t)
	known, whole := objects(t)
	var offline any
	readYAML(t, "kubernetes-offline.json", &offline)
	known, whole = append(known, object{APIVersion: "v1", Kind: "Pod"}), append(whole, offline)
	var verify any
	readYAML(t, "kubernetes-verify.yaml", &verify)
	known, whole = append(known, object{APIVersion: "batch/v1", Kind: "CronJob"}), append(whole, verify)
	for i, o := range known {
		group, version := path.Split(o.APIVersion)
		file := path.Join("pkg/openapiclient/builtins/1.30/apis", o.APIVersion+".json")
		if group == "" {
			group, file = "core", path.Join("pkg/openapiclient/builtins/1.30/api", version+".json")
		}
		group, _, _ = strings.Cut(strings.TrimSuffix(group, "/"), ".")
		s := schema(t, kubernetesSchemas, file, fmt.Sprintf("#/components/schemas/io.k8s.api.%s.%s.%s", group, version, o.Kind), true)
		require.NoError(t, s.Validate(asJSON(t, whole[i])), o.Kind)
	}
}
