package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/tools/go/packages"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Templates for compiling the Go examples in the docs. Each example is wrapped in its own function,
// in a package that provides the imports and variables that examples may assume.
const (
	header = `package snippets

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"encoding/json"
	"errors"
	"expvar"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.opentelemetry.io/otel"

	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/broker/kvsqs"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/clienttest"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/kvoncetest"
)

var _ = []any{errors.New, fmt.Println, http.Error, client.Open, idempotent.Key, sqlidempotent.Tx,
	otel.GetTracerProvider,
	tls.Dial, x509.NewCertPool, os.ReadFile, time.Now, clienttest.Twice, consume.GiveUp}

var (
	source                            client.DeadLetterSource
	debit                             client.Handler
	js                                jetstream.JetStream
	awsConfig                         aws.Config
	url, queueURL, deadLetterQueueURL string
)
`
	// sqlVariables replaces the handler, and adds the variables of the SQL and broker guides.
	sqlVariables = "db *sql.DB, inbox *sqlinbox.Inbox, debit sqlinbox.Handler, message client.Message"
	function     = `
func _(ctx context.Context, t *testing.T, c *client.Client, mux *http.ServeMux, charge http.HandlerFunc, userOf func(*http.Request) string, %s) error {
	{
//line %s:%d
%s
	}
	return nil
}
`
)

var goBlock = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")

var sqlOrBrokerPage = regexp.MustCompile("^(docs/sql|docs/brokers|broker)/")

// The Go examples in the docs compile. Unused variables are allowed.
func TestDocExamplesCompile(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	source, found := header, 0
	for _, page := range checkedPages(t, "docs/README.md") {
		text := doctest.Read(t, page)
		variables := ""
		if sqlOrBrokerPage.MatchString(page) {
			variables = sqlVariables
		}
		for _, at := range goBlock.FindAllStringSubmatchIndex(text, -1) {
			if strings.HasSuffix(text[:at[0]], "<!-- test: excerpt -->\n") {
				continue // doctest.Excerpts finds it in an example.
			}
			line := 1 + strings.Count(text[:at[2]], "\n")
			source += fmt.Sprintf(function, variables, page, line, text[at[2]:at[3]])
			found++
		}
	}
	require.Greater(t, found, 3)
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "snippets.go", source, 0)
	require.NoError(t, err)
	compiler := types.Config{Importer: importsOf(t, file), Error: func(err error) {
		if !err.(types.Error).Soft {
			t.Error(err)
		}
	}}
	_, _ = compiler.Check("snippets", files, []*ast.File{file}, nil)
}

// importer is a types.Importer for packages that are already loaded.
type importer map[string]*types.Package

// importsOf loads the exported API of the packages that file imports.
func importsOf(t *testing.T, file *ast.File) importer {
	var paths []string
	for _, spec := range file.Imports {
		paths = append(paths, strings.Trim(spec.Path.Value, `"`))
	}
	pkgs, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes, Dir: root}, paths...)
	requireLoaded(t, pkgs, err)
	imported := importer{}
	for _, p := range pkgs {
		imported[p.PkgPath] = p.Types
	}
	return imported
}

func (i importer) Import(path string) (*types.Package, error) {
	if p := i[path]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("%s was not loaded", path)
}
