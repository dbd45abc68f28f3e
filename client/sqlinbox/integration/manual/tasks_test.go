//go:build unix

package manual

import (
	"sync"
	"testing"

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
			require.Regexp(a.t, `= \d+ passed in `, a.run(a.interpreter(), "-m", "pytest", "--tb=short", "celery_cases.py"))
		})
	}
	run("bullmq-cases", node, func(a *application) {
		bullWorker(a, s)
		require.Regexp(a.t, `# pass [1-9]`, a.run("node", "--test-reporter=tap", "bullmq_cases.mjs"))
	})
}
