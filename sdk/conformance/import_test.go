//go:build unix

package conformance

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func (c *cluster) importKey(t *testing.T, consumer, key string, flags ...string) {
	file := filepath.Join(t.TempDir(), "keys.txt")
	require.NoError(t, os.WriteFile(file, []byte(key+"\n"), 0o600))
	c.kvclient(t, append([]string{"inbox", "import", consumer, file}, flags...)...)
}

// testImportedKeys delivers an imported key through every entry point, with different contents.
func testImportedKeys(e *env) {
	e.cluster.importKey(e.T, e.unique, messageKey)
	for name, m := range modes {
		requireDuplicate(e, nil, m.options, object{"body": name})
	}
	for _, content := range []object{{}, {"body": "any"}} {
		delivery := content.with(object{"consumer": e.unique, "key": messageKey})
		handled := e.send("handle", delivery.with(staging(e.counting()), object{"fingerprint": "other"}))
		batch := resultOf[[]batchResult](e.processBatch(e.client, e.items(1, content, object{"key": messageKey})))
		require.Nil(e, batch[0].Error)
		processed := e.process(e.client, e.counting(), content)
		for _, got := range []receipt{resultOf[receipt](handled), resultOf[receipt](processed), *batch[0].Receipt} {
			require.True(e, got.Replayed)
			require.Nil(e, got.Result)
		}
		require.Zero(e, count("started", handled))
	}
	e.processBatch(e.client, e.items(1)).settles("ack 1") // No duplicate has incremented the counter.

	e.cluster.importKey(e.T, e.unique, "given", "--result", `{"paid": true}`)
	e.once(e.unique, "given", object{"body": "any"}).returns(object{"paid": true})
}

// testImportedWebhook checks that the sender of an imported event gets a success, and so stops retrying.
func testImportedWebhook(o *order) {
	o = o.another("custom")
	o.cluster.importKey(o.T, middlewareConsumer, o.id)
	o.withBody(fmt.Sprintf(`{"id": %q}`, o.id)).replays(http.StatusOK, "null")
	o.ran(0)
}
