//go:build unix

package conformance

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func TestTestingHelpers(t *testing.T) {
	in := installed(t)
	machine.take(t)
	env := []string{"PATH=" + filepath.Dir(clustertest.Build(t)) + ":" + os.Getenv("PATH")}
	if in.python != "" {
		t.Run("python", func(t *testing.T) {
			p := project{t: t, dir: t.TempDir(), env: env}
			if os.Getenv("PYTHONPATH") != "" { // pytest finds the plugin only in an installed package
				p.env = append(p.env, "PYTEST_PLUGINS=kvonce.pytest_plugin")
			}
			p.writeRecipe(frameworksGuide, "pytest")
			p.write("test_testing.py", doctest.Read(t, "sdk/python/tests/testing_cases.py"))
			p.pytest(in.python)
		})
	}
	if in.nodeDir != "" {
		t.Run("typescript", func(t *testing.T) {
			p := nodeProject(t, in.nodeDir, env)
			p.writeRecipe(frameworksGuide, "node-test")
			p.write("all.mjs", doctest.Read(t, "sdk/typescript/test/testingcases.mjs")+`await import("./billing.test.mjs");`)
			p.nodeTest("all.mjs")
		})
	}
}

// pytest runs the project's tests, none of which may be skipped.
func (p project) pytest(python string) {
	output := p.run(python, "-m", "pytest", "--verbose", "--tb=short", "-W", "error")
	p.t.Log("\n" + output) // for the table of rules
	require.Regexp(p.t, `= \d+ passed in `, output)
}

// nodeTest runs the tests in a file, none of which may be skipped.
func (p project) nodeTest(file string) {
	output := p.run("node", "--test-reporter=tap", file)
	p.t.Log("\n" + output) // for the table of rules
	require.Regexp(p.t, `# pass [1-9]\d*\n# fail 0\n# cancelled 0\n# skipped 0\n`, output)
}

// TestRecipes runs the recipes of the frameworks and webhooks guides.
func TestRecipes(t *testing.T) {
	python := installed(t).python
	if python == "" {
		return // all recipes are for Python, and .ci/sdk treats a skipped test as a failure
	}
	machine.take(t)
	c := startCluster(t, currentVersion(t), clustertest.Steady()...)
	recipes := map[string]func(*recipe){"gunicorn": testGunicorn, "django asgi": testDjangoASGI, "celery": testCelery,
		"shopify": testShopify}
	runConcurrently(t, recipes, func(t *testing.T, test func(*recipe)) {
		d := startDownstream(t)
		p := project{t: t, dir: t.TempDir(), env: c.applicationEnv(d)}
		p.copyFixtures("shop.py")
		test(&recipe{t, p, d, c, python})
	})
}

// recipe is the environment of one recipe's test.
type recipe struct {
	*testing.T
	project
	*downstream
	cluster *cluster
	python  string
}

// documented returns the guide's command with the marker, to run as a Python module.
func (r *recipe) documented(marker string, flags ...string) []string {
	words := strings.Fields(doctest.Blocks(r.T, frameworksGuide, marker)[0].Text)
	return append(append([]string{r.python, "-m"}, words...), flags...)
}

func orderRequest(url, order string) httpRequest {
	return httpRequest{method: http.MethodPost, uri: url, body: fmt.Appendf(nil, `{"id": %q}`, order)}
}

var gunicornFlags = []string{"--bind=fd://3", "--no-control-socket", "--timeout=120"}

// The client is created before gevent patches the ssl module, and before the fork.
func testGunicorn(r *recipe) {
	r.write("wsgi.py", doctest.Read(r.T, "examples/python/wsgi.py"))
	url := r.serve(r.documented("gunicorn-command", gunicornFlags...)...)
	ship := func(order string) {
		response := sendUntilDone(r.T, orderRequest(url, order))
		require.Equal(r, fmt.Sprintf(`200 "shipped %s"`, order), fmt.Sprintf("%d %s", response.status, response.body))
	}
	ship("first")

	r.hold("killed")
	killed := sendInBackground(r.Context(), orderRequest(url, "killed"))
	r.await(r.T, "killed")
	ship("concurrent") // The only worker is waiting, so this needs cooperative sockets and locks.
	r.killWorker(r.T, "killed")
	_, err := killed()
	require.Error(r, err)

	for _, order := range []string{"first", "concurrent", "killed", "killed"} {
		ship(order)
	}
	require.Equal(r, map[string]int{"first": 1, "concurrent": 1, "killed": 2}, r.counts())
	r.requireOneKey("killed")
	r.requireFinalResponses(url)
}

// requireFinalResponses checks that a recipe does not make a sender retry a finished message.
func (r *recipe) requireFinalResponses(url string) {
	for order, status := range map[string]int{"declined": 200, "unstorable": 200, "hopeless": 422} {
		eventually(r.T, order+" gets its final status", func() bool {
			response, err := sendTo(r.Context(), orderRequest(url, order))
			return err == nil && response.status == status
		})
		require.Len(r, r.received(order), 1)
	}
}

// requireOneKey checks that all attempts sent the same idempotency key downstream.
func (r *recipe) requireOneKey(name string) {
	effects := r.received(name)
	for _, e := range effects {
		require.NotEmpty(r, e.key)
		require.Equal(r, effects[0].key, e.key)
	}
}

// Django cancels an asynchronous view when its client disconnects.
func testDjangoASGI(r *recipe) {
	r.write("views.py", doctest.Read(r.T, "examples/python/django_views.py"))
	r.copyFixtures("django_asgi.py")
	url := r.serve(r.python, "-m", "uvicorn", "--fd=3", "--lifespan=off", "django_asgi:application")
	// Each function returns once the server has had time to notice the disconnect.
	for order, noticed := range map[string]func(httpRequest){
		"shielded": func(httpRequest) { r.await(r.T, "view-cancelled") },
		"middleware": func(request httpRequest) {
			response, err := sendTo(r.Context(), request)
			require.NoError(r, err)
			require.NotEqual(r, http.StatusOK, response.status)
		},
	} {
		request := orderRequest(url+"/"+order, order)
		request.header = http.Header{"Idempotency-Key": {order}}
		release := r.hold(order)
		ctx, disconnect := context.WithCancel(r.Context())
		abandoned := sendInBackground(ctx, request)
		r.await(r.T, order)
		disconnect()
		_, err := abandoned()
		require.ErrorIs(r, err, context.Canceled)
		noticed(request)
		release()
		require.JSONEq(r, fmt.Sprintf(`{"captured": %q}`, order), string(sendUntilDone(r.T, request).body))
	}
	require.Equal(r, map[string]int{"shielded": 1, "middleware": 1, "view-cancelled": 1}, r.counts())
	r.requireFinalResponses(url + "/shielded")
}

// Shopify ends a subscription if all retries of a delivery fail.
func testShopify(r *recipe) {
	r.env = append(r.env, "WEBHOOK_SECRET=secret")
	r.write("receiver.py", doctest.Read(r.T, "examples/webhooks/shopify/receiver.py"))
	url := r.serve(r.python, "-m", "uvicorn", "--fd=3", "--lifespan=off", "receiver:app")
	deliver := func(order, secret string) int {
		request, mac := orderRequest(url+"/webhook", order), hmac.New(sha256.New, []byte(secret))
		mac.Write(request.body)
		request.header = http.Header{"X-Shopify-Webhook-Id": {order},
			"X-Shopify-Hmac-Sha256": {base64.StdEncoding.EncodeToString(mac.Sum(nil))}}
		return sendUntilDone(r.T, request).status
	}
	require.Equal(r, http.StatusUnauthorized, deliver("unsigned", "another secret"))
	require.Equal(r, http.StatusInternalServerError, deliver("fails", "secret"))
	for _, order := range []string{"fails", "fails", "paid", "paid", "declined", "hopeless"} {
		require.Equal(r, http.StatusOK, deliver(order, "secret"), order)
	}
	require.Equal(r, map[string]int{"fails": 1, "paid": 1, "declined": 1, "hopeless": 1}, r.counts())
	require.JSONEq(r, `{"id": "fails"}`, r.cluster.kvclient(r.T, "get", "shopify/unresolved/fails"))
}

// Both kills cause a redelivery while the dead worker still holds the lease.
func testCelery(r *recipe) {
	r.env = append(r.env, "CELERY_BROKER_URL="+brokerserver.RabbitMQURL(brokerserver.StartRabbitMQ(r.T).Addr, "admin"))
	r.writeRecipe(taskQueuesGuide, "celery")
	r.copyFixtures("debits.py")
	worker := []string{r.python, "-m", "celery", "--app=tasks", "worker", "--concurrency=3", "--without-mingle",
		"--without-gossip", "--loglevel=info"}
	// The consumer allows three failures and three crashes. The outage lasts for five attempts.
	want := map[string]int{"child-killed": 2, "worker-killed": 2, "fails-once": 2, "outage": 6, "too-slow": 2}
	for i := range 20 {
		want[fmt.Sprint("order-", i)] = 1
	}
	publish := []string{"-c", `import sys, tasks
for order in sys.argv[1:]: tasks.debit.apply_async([order], time_limit=10 if order == "too-slow" else None)`}
	others := map[string]int{"always-fails": 3, "crashes": 3, "declined": 1}
	for order, runs := range want {
		publish = append(publish, order)
		if runs == 1 { // The others have no duplicate, which would hide the loss of their task.
			publish = append(publish, order)
		}
	}
	r.hold("child-killed")
	r.hold("worker-killed")
	r.hold("too-slow")
	kill := r.start(nil, worker...)
	r.run(r.python, append(publish, "always-fails", "crashes", "declined", "declined")...)

	r.killWorker(r.T, "child-killed")
	r.await(r.T, "worker-killed")
	for order := range want {
		if order != "worker-killed" {
			r.awaitInvoice(order)
		}
	}
	const deadTasks = "import tasks\nprint(tasks.app.connection().SimpleQueue('debits-dead').qsize())"
	eventually(r.T, "two tasks are dead", func() bool {
		return strings.TrimSpace(r.run(r.python, "-c", deadTasks)) == "2"
	})
	kill()
	r.start(nil, worker...)
	r.awaitInvoice("worker-killed")

	maps.Copy(want, others)
	require.Equal(r, want, r.counts())
	for order := range want {
		r.requireOneKey(order)
	}
}

func (r *recipe) awaitInvoice(order string) {
	r.await(r.T, order)
	eventually(r.T, order+" completes", func() bool { return r.cluster.message(r.T, "invoices", order).State == "completed" })
}
