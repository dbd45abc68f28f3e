package main

import (
	"errors"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// report has the results in one file, by suite.
type report map[string][]result

type result struct {
	name   string
	passed bool
}

// format describes how a test runner reports one test. The pattern has the groups name and status.
type format struct {
	pattern *regexp.Regexp
	success string
}

var (
	goFormat = format{regexp.MustCompile(`(?m)^ *--- (?P<status>\w+): (?P<name>\S+) \(`), "PASS"}
	// goPackage matches the line that ends the output of a package.
	goPackage = regexp.MustCompile(`(?m)^(?:ok|FAIL) *\tgithub.com/kvonce/kvonce/(\S+)`)

	// These may be indented, because the Go tests that run the SDKs' SQL tests log their output.
	sdkFormats = map[string][]format{
		pythonSuite: {{regexp.MustCompile(`(?m)^ *\S+\.py::(?P<name>\w+)(?:\[.*\])? (?P<status>[A-Z]+)`), "PASSED"}},
		nodeSuite: {
			{regexp.MustCompile(`(?m)^ *(?P<status>ok|not ok) \d+ - (?P<name>[^#\n]+)$`), "ok"},
			{regexp.MustCompile(`(?m)ok \d+ - (?P<name>.+) # (?P<status>SKIP|TODO)`), "ok"},
		},
		javaSuite: { // Maven's XML files
			{regexp.MustCompile(`<testcase name="(?P<name>\w+)[^>]*>\s*(?P<status><skipped|<failure|<error|)`), ""},
		},
	}
)

func (f format) parse(text string) (results []result) {
	name, status := f.pattern.SubexpIndex("name"), f.pattern.SubexpIndex("status")
	for _, m := range f.pattern.FindAllStringSubmatch(text, -1) {
		results = append(results, result{m[name], m[status] == f.success})
	}
	return results
}

// sqlModule is the module path of sqlSuite, which differs from its directory.
const sqlModule = "broker/sqlinboxtest"

func parseReport(text string) report {
	r := report{}
	outputs := goPackage.Split(text, -1)
	for i, m := range goPackage.FindAllStringSubmatch(text, -1) {
		suite := strings.Replace(m[1], sqlModule, sqlSuite, 1)
		r[suite] = append(r[suite], goFormat.parse(outputs[i])...)
	}
	for suite, formats := range sdkFormats {
		for _, f := range formats {
			r[suite] = append(r[suite], f.parse(text)...)
		}
	}
	return r
}

func readReports(dir fs.FS) (reports []report, err error) {
	files, err := fs.ReadDir(dir, ".")
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		text, err := fs.ReadFile(dir, file.Name())
		if err != nil {
			return nil, err
		}
		reports = append(reports, parseReport(string(text)))
	}
	return reports, nil
}

var (
	errNotRun    = errors.New("did not run")
	errNotPassed = errors.New("failed or was skipped, at least in part")

	placeholder = regexp.MustCompile(`\$\{\w+\}`)
)

// checkPassed requires a report in which the test passed with all of its subtests. Another report
// may skip it, as the race detector's step does with slow tests.
func (t test) checkPassed(reports []report) error {
	parts := placeholder.Split(t.name, -1)
	for i, part := range parts {
		parts[i] = regexp.QuoteMeta(part)
	}
	name := regexp.MustCompile("^" + strings.Join(parts, ".+") + "(/|$)")
	err := errNotRun
	for _, r := range reports {
		if slices.ContainsFunc(r[t.suite], func(r result) bool { return !r.passed && name.MatchString(r.name) }) {
			err = errNotPassed
		} else if slices.ContainsFunc(r[t.suite], func(r result) bool { return name.MatchString(r.name) }) {
			return nil
		}
	}
	return err
}
