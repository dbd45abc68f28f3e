//go:build unix

package manual

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// testTaskModules runs the cases that only Celery and BullMQ have, with their printed samples.
func testTaskModules(t *testing.T, s *servers) {
	var running sync.WaitGroup
	defer running.Wait()
	run := func(name string, l language, test func(*application)) {
		running.Go(func() { t.Run(name, func(t *testing.T) { test(newApplication(t, name, l, "sql", s)) }) })
	}
	for name, url := range map[string]string{"celery-rabbitmq": s.rabbit, "celery-redis": "redis://" + s.valkey} {
		run(name, python, func(a *application) {
			q := celeryWorker(a, s)
			a.env = append(a.env, "CELERY_BROKER_URL="+url, "CELERY_RESULT_BACKEND=redis://"+s.valkey,
				"CELERY_CONFIG_MODULE=celery_settings", "QUEUE="+name)
			a.write("debits.py", "from celery_debits import consumer\n")
			a.start(append(q.worker, "--concurrency=1")...)
			for _, file := range []string{"celery_cases.py", "celery_silence.py"} {
				require.Regexp(a.t, `= \d+ passed in `, a.run(a.interpreter(), "-m", "pytest", "--tb=short", file))
			}
		})
	}
	run("celery-existing", python, func(a *application) { keepExistingQueue(a, s) })
	run("bullmq-cases", node, func(a *application) {
		bullWorker(a, s)
		require.Regexp(a.t, `# pass [1-9]`, a.run("node", "--test-reporter=tap", "bullmq_cases.mjs"))
	})
}

const resultsInDatabase = `import os
app.conf.update(
    result_backend=os.environ["DATABASE_URL"].replace("postgresql", "db+postgresql+psycopg", 1),
    database_create_tables_at_setup=False,  # The sender starts during the outage.
    task_track_started=True,
)
`

// testCeleryOutages stops the shared database, so no other test can run beside it.
func testCeleryOutages(t *testing.T, s *servers) {
	t.Run("celery-quorum", func(t *testing.T) {
		a := newApplication(t, "celery-quorum", python, "sql", s)
		outlastOutage(a, s, a.printed(taskQueuesGuide, "celery-quorum"))
	})
	t.Run("celery-routed", func(t *testing.T) {
		a := newApplication(t, "celery-routed", python, "sql", s)
		outlastOutage(a, s, routedSettings(a, "routed"), "--queues=routed")
		_, err := rabbitChannel(a, s).QueueDeclare("routed", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		require.NoError(t, err, "the queue must be a quorum queue")
	})
	t.Run("celery-results", func(t *testing.T) {
		outlastOutage(newApplication(t, "celery-results", python, "sql", s), s, resultsInDatabase)
	})
}

// routedSettings returns the manual's settings for a cluster, with a route to the queue.
func routedSettings(a *application, queue string) string {
	route := fmt.Sprintf("\napp.conf.task_routes = {'tasks.debit': {'queue': %q}}", queue)
	return a.printed(taskQueuesGuide, "celery-quorum") + route
}

// configuredWorker appends settings to the manual's sample.
func configuredWorker(a *application, s *servers, settings string) queue {
	q := celeryWorker(a, s)
	sample, err := os.ReadFile(a.path("tasks.py"))
	require.NoError(a.t, err)
	const patience = "app.conf.update(broker_connection_timeout=120, worker_proc_alive_timeout=120)"
	a.write("tasks.py", strings.Join([]string{string(sample), settings, patience}, "\n"))
	return q
}

// keepExistingQueue checks that the settings for a cluster fail on a classic queue, which keeps its
// task.
func keepExistingQueue(a *application, s *servers) {
	const name, rejection = "existing", "inequivalent arg 'x-queue-type'"
	q := configuredWorker(a, s, routedSettings(a, name))
	channel := rabbitChannel(a, s)
	size := rabbitQueue(a, channel, name)
	require.NoError(a.t, channel.Publish("", name, false, false, amqp.Publishing{}))
	for _, command := range [][]string{a.script("enqueue", "{}"), append(q.worker, "--queues="+name)} {
		require.Contains(a.t, a.run(append([]string{"sh", "-c", `! "$@"`, "sh"}, command...)...), rejection)
	}
	require.Equal(a.t, 1, size())
}

// outlastOutage checks that a worker with these settings retries its tasks, and rejects none.
func outlastOutage(a *application, s *servers, settings string, flags ...string) {
	q := configuredWorker(a, s, settings)
	a.keepRunning(slices.Concat(q.worker, flags, []string{"--concurrency=1", "--loglevel=info"})...)
	a.await("the worker is ready", func() bool { return a.hasLogged(" ready.") })

	s.postgres.Kill()
	restart := sync.OnceFunc(func() { require.NoError(a.t, s.postgres.Start()) })
	defer restart()
	payments := a.payments("outage", 1) // Celery retries each write to its backend for seconds.
	q.publish(bodies(payments)...)
	a.await("a retry is retried", func() bool {
		for _, symptom := range []string{"reject requeue", "raised outside body", "is a direct exchange"} {
			require.False(a.t, a.hasLogged(symptom), "the worker logged %q", symptom)
		}
		return strings.Count(a.output.String(), "retry: Retry in") > len(payments)
	})
	restart()
	a.awaitLedger(payments)
}
