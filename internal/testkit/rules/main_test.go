package main

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
)

var sampleReports = fstest.MapFS{
	"1-race": {Data: []byte("--- SKIP: TestSlow (0.00s)\nok  \tgithub.com/kvonce/kvonce/client\t1s\n")},
	"2-go": {Data: []byte(`--- PASS: TestSlow (0.00s)
--- PASS: TestPartly (0.00s)
    --- PASS: TestPartly/go (0.00s)
    --- SKIP: TestPartly/java (0.00s)
ok  	github.com/kvonce/kvonce/client	(cached)
--- PASS: TestElsewhere (0.00s)
--- FAIL: TestBroken (0.00s)
FAIL	github.com/kvonce/kvonce/fsm	1s
`)},
	"3-sdks": {Data: []byte(`
        test_sql.py::test_good[a b] PASSED   [ 33%]
tests/test_a.py::test_partly[1] PASSED       [ 66%]
tests/test_a.py::test_partly[2] SKIPPED (no) [100%]
        ok 1 - knex is good
ok 2 - knex partly
ok 3 - pg partly # SKIP
not ok 4 - broken
  <testcase name="good" classname="io.kvonce.A" time="0.1"/>
  <testcase name="disabled" classname="io.kvonce.A" time="0">
    <skipped message="no"/>
  </testcase>
`)},
}

func checkRow(cells ...[]cell) error {
	return check([]section{{columns: []string{"Go"}, rules: []rule{row("It works.", cells...)}}}, sampleReports)
}

func TestOnlyACompletePassCounts(t *testing.T) {
	for want, cells := range map[error][][]cell{
		nil: {passes("client", "TestSlow", "TestPartly/go"), pytest("test_good"), node("${name} is good"), junit("good")},
		errNotPassed: {passes("client", "TestSlow", "TestPartly"), passes("fsm", "TestBroken"), pytest("test_partly"),
			node("${name} partly"), node("broken"), junit("disabled")},
		errNotRun: {passes("client", "TestElsewhere"), passes("client", "TestSlo"), passes("client", "TestSlow/java"), node("good")},
	} {
		for _, c := range cells {
			assert.ErrorIs(t, checkRow(c), want, c)
		}
	}
}

func TestEmptyCellsAreRejected(t *testing.T) {
	assert.NoError(t, checkRow(no("It has a reason.")))
	assert.ErrorContains(t, checkRow(no("")), "explain the gap")
	assert.ErrorContains(t, checkRow(passes("client")), "cite a test")
	assert.ErrorContains(t, checkRow(), "has 0 cells")
}
