package main

import (
	"slices"
	"strings"
)

// section has the rules of one part of the product. Its columns are that part's implementations.
type section struct {
	title, introduction string
	columns             []string
	rules               []rule
}

type rule struct {
	text  string
	cells []cell
}

// cell has either the tests that prove a rule for one implementation, or the reason for a gap.
type cell struct {
	answer, reason string
	tests          []test
}

// test identifies a test by the directory of its Go package or SDK, and by its name.
type test struct{ suite, name string }

const (
	pythonSuite = "sdk/python"
	nodeSuite   = "sdk/typescript"
	javaSuite   = "sdk/java"
	sharedSuite = "sdk/conformance"
	sqlSuite    = "tests/sql"
)

func row(text string, cells ...[]cell) rule { return rule{text, slices.Concat(cells...)} }

// The following functions return one cell, unless their comments name several.

func no(reason string) []cell            { return []cell{{answer: "No", reason: reason}} }
func notApplicable(reason string) []cell { return []cell{{answer: "N/A", reason: reason}} }
func untested(reason string) []cell      { return []cell{{answer: "Untested", reason: reason}} }
func fullRun(reason string) []cell       { return []cell{{answer: "In the full run", reason: reason}} }

// times repeats a cell in n columns.
func times(n int, c []cell) []cell { return slices.Repeat(c, n) }

func passes(suite string, names ...string) []cell {
	c := cell{answer: "Yes"}
	for _, name := range names {
		c.tests = append(c.tests, test{suite, name})
	}
	return []cell{c}
}

func goEngine(names ...string) []cell { return passes("client/internal/engine", names...) }
func goNodes(names ...string) []cell  { return passes("client/internal/nodetest", names...) }
func goSQL(names ...string) []cell    { return passes(sqlSuite, names...) }
func pytest(names ...string) []cell   { return passes(pythonSuite, names...) }
func junit(names ...string) []cell    { return passes(javaSuite, names...) }

// node takes names as the source spells them, including placeholders such as ${name}.
func node(names ...string) []cell { return passes(nodeSuite, names...) }

func subtest(path ...string) string { return strings.ReplaceAll(strings.Join(path, "/"), " ", "_") }

// shared cites a case of the SDK conformance suite for the drivers of one language.
func shared(name string, drivers ...string) []cell {
	var names []string
	for _, driver := range drivers {
		names = append(names, subtest("TestConformance", name, driver))
	}
	return passes(sharedSuite, names...)
}

// pythonAndTypeScript returns both cells for a shared case.
func pythonAndTypeScript(name string) []cell {
	return slices.Concat(shared(name, "python-sync", "python-async"), shared(name, "typescript"))
}

// allSDKs returns the cells of Python, TypeScript and Java for a shared case.
func allSDKs(name string) []cell {
	return slices.Concat(pythonAndTypeScript(name), shared(name, "java"))
}

// allSQLInboxes returns the cells of Go, Python, TypeScript and Java for a shared case.
func allSQLInboxes(name string) (cells []cell) {
	for _, language := range []string{"go", "python", "typescript"} {
		cells = append(cells, passes(sharedSuite, subtest("TestSQLInbox", name, language))...)
	}
	return append(cells, passes(sharedSuite, subtest("TestSQLInbox/java/sqlite", name, "java"))...)
}

// allRelays returns the cells of the four languages for shared scheduling cases.
func allRelays(names ...string) (cells []cell) {
	for _, language := range []string{"go", "python", "typescript", "java"} {
		var tests []string
		for _, name := range names {
			tests = append(tests, subtest(name, language))
		}
		cells = append(cells, passes(sqlSuite+"/relays", tests...)...)
	}
	return cells
}

// allMiddlewares returns the cells of Go, ASGI and Express for a shared case.
func allMiddlewares(name string) (cells []cell) {
	for _, service := range []string{"go", "asgi", "express"} {
		cells = append(cells, passes(sharedSuite, subtest("TestMiddleware", service, name))...)
	}
	return cells
}

// goConsumer cites a case of the broker conformance suite with the cluster. NATS runs all of
// the cases for every commit.
func goConsumer(name string) []cell {
	return passes("broker/kvnats", subtest("TestConformance", name))
}

// goConsumers returns the cells of the cluster and of SQL for such a case.
func goConsumers(name string) []cell {
	return slices.Concat(goConsumer(name), passes(sqlSuite+"/brokers", subtest("TestConformance/rabbitmq", name)))
}

func springConsumer(name string) []cell {
	return passes(sqlSuite+"/brokers", "TestSpringWithKafka/boot4/"+name, "TestSpringWithRabbitMQ/boot4/"+name)
}

// sdkConsumers returns the cells of Python and TypeScript, for the combinations that every commit runs.
func sdkConsumers(name string) []cell {
	return slices.Concat(passes(sqlSuite+"/brokers", "TestSDKs/kafka/python/cluster/"+name),
		passes(sqlSuite+"/brokers", "TestSDKs/kafka/typescript/sql/"+name))
}
