package kvsmq_test

import (
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/kvonce/kvonce/broker/kvsmq"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/smqserver"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// Each script checks the event in the queue "events", and sends an answer to "answers". The server
// verifies the signatures of the SDKs and of the adapter with one function.
func TestExchangeWithAlibabaSDKs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	installed := filepath.Join(os.Getenv("KVONCE_TEST_BROKERS"), "smq")
	if _, err := os.Stat(installed); err != nil {
		t.Skip("KVONCE_TEST_BROKERS does not have Alibaba's SDKs; .ci/run installs them")
	}
	testcache.DependsOn(t, "testdata/sdks")
	for _, sdk := range []struct {
		program, script string
		encoding        kvsmq.Encoding
	}{{filepath.Join(installed, "bin/python"), "exchange.py", kvsmq.Base64}, {"node", "exchange.cjs", kvsmq.Raw}} {
		t.Run(sdk.script, func(t *testing.T) {
			f := newFixture(t)
			server := httptest.NewServer(&f.server)
			defer server.Close()
			f.config.Client.Endpoint, f.config.Client.HTTPClient = server.URL, nil
			f.config.Queue, f.config.Encoding, f.config.Key = "answers", sdk.encoding, kvsmq.EventKey
			f.NoError(f.account.Create(f.ctx, "events", smqserver.Settings{VisibilityTimeout: 600}))
			event := sqloutbox.Event{Key: "order-9527/payment", Topic: "events", Body: []byte(" <支付> & \"é\"\r\n")}
			f.NoError(kvsmq.NewPublisher(f.config.Client, sdk.encoding)(f.ctx, event))

			cmd := exec.CommandContext(f.ctx, sdk.program, doctest.Path(t, "broker/kvsmq/testdata/sdks/"+sdk.script),
				server.URL, smqserver.TemporaryKeyID, smqserver.Secret, smqserver.Token, event.Key, string(event.Body))
			cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "NODE_PATH="+filepath.Join(installed, "node_modules"))
			output, err := cmd.CombinedOutput()
			f.NoError(err, "%s", output)
			f.Zero(f.count("events"))

			e := f.next(f.source())
			f.Equal([]any{nil, event.Key, "已支付"}, []any{e.Invalid, e.Message.Key, string(e.Message.Body)})
			f.Equal([]string{"\x00\xff", "a=b"}, []string{e.Message.Headers.Get("binary"), e.Message.Headers.Get("baggage")})
			f.NoError(e.Settler.Ack(f.ctx))
		})
	}
}
