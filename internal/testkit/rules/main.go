// Command rules checks that every test in the table of rules has passed.
//
// Usage:
//
//	go run ./internal/testkit/rules DIRECTORY
//
// The directory has the test reports that CI keeps. The tests of this package check that the
// table is complete, and generate the manual's page of differences from it.
package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: go run ./internal/testkit/rules DIRECTORY")
	}
	if err := check(table, os.DirFS(os.Args[1])); err != nil {
		log.Fatalf("checking the reports in %s:\n%v", os.Args[1], err)
	}
	fmt.Println("every test in the table of rules has passed")
}

func check(sections []section, dir fs.FS) error {
	reports, err := readReports(dir)
	if err != nil {
		return err
	}
	return eachTest(sections, func(t test) error { return t.checkPassed(reports) })
}

// eachTest returns the errors of f for all tests in the table, and an error for each empty cell.
func eachTest(sections []section, f func(test) error) error {
	var errs []error
	for _, s := range sections {
		for _, r := range s.rules {
			if len(r.cells) != len(s.columns) {
				errs = append(errs, fmt.Errorf("%q has %d cells for the columns %q", r.text, len(r.cells), s.columns))
				continue
			}
			for i, c := range r.cells {
				if len(c.tests) == 0 && c.reason == "" {
					errs = append(errs, fmt.Errorf("%q in %s: cite a test, or explain the gap", r.text, s.columns[i]))
				}
				for _, t := range c.tests {
					if err := f(t); err != nil {
						errs = append(errs, fmt.Errorf("%q in %s: %q of %s %w", r.text, s.columns[i], t.name, t.suite, err))
					}
				}
			}
		}
	}
	return errors.Join(errs...)
}
