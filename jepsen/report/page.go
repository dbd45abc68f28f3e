package report

import (
	"bytes"
	"cmp"
	"embed"
	"encoding/json"
	"fmt"
	"html/template"
	"os"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Limits on what the HTML report shows of a long run. The data files contain the rest.
const (
	maxViolations = 20 // per checker
	maxRecords    = 400
	maxTextLen    = 160
)

//go:embed pages.html
var files embed.FS

var templates = template.Must(template.ParseFS(files, "pages.html"))

// writePage renders a template to the file at path. It creates the file only if rendering succeeds.
func writePage(path, name string, data any) error {
	var b bytes.Buffer
	if err := templates.ExecuteTemplate(&b, name, data); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return os.WriteFile(path, b.Bytes(), 0o644)
}

// page is the template data for the HTML report of a run.
type page struct {
	verdictDocument
	Judged   []verdictView
	Timeline []row
	Events   []record
}

// verdictView is a verdict with the operations and events around each of its violations.
type verdictView struct {
	history.CheckerReport
	Shown []violation
}

type violation struct {
	Name string
	history.Violation
	Records []record
}

// record is an operation or an event, formatted as in its JSONL file.
type record struct {
	At   int64
	Text string
}

// Clock returns the record's time on the run's clock, formatted in seconds.
func (r record) Clock() string { return clock(r.At) }

func clock(at int64) string { return fmt.Sprintf("%.3f s", time.Duration(at).Seconds()) }

func newPage(d verdictDocument) page {
	p := page{verdictDocument: d, Events: records(nil, d.Events, func(history.Event) bool { return true })}
	n := 0
	for _, v := range d.Verdicts {
		j := verdictView{CheckerReport: v}
		for _, x := range v.Violations[:min(len(v.Violations), maxViolations)] {
			n++
			ops := operations(d.Run, x.Operations)
			j.Shown = append(j.Shown, violation{fmt.Sprint("V", n), x, records(ops, d.Events, near(ops))})
		}
		p.Judged = append(p.Judged, j)
	}
	p.Timeline = timeline(d.Run, p.Judged)
	return p
}

// operations returns the operations of r with the given IDs.
func operations(r *Run, ids []uint64) (found []history.Operation) {
	for _, op := range r.Operations {
		if slices.Contains(ids, op.ID) {
			found = append(found, op)
		}
	}
	return found
}

// near returns a function that reports whether an event occurred within a second of any of ops.
func near(ops []history.Operation) func(history.Event) bool {
	return func(e history.Event) bool {
		return slices.ContainsFunc(ops, func(op history.Operation) bool {
			return e.At > op.Start-int64(time.Second) && e.At < max(op.Start, op.End)+int64(time.Second)
		})
	}
}

// records merges ops with the events that the wanted function selects, in time order. It omits
// digest and usage events, which are of no use to a reader.
func records(ops []history.Operation, events []history.Event, wanted func(history.Event) bool) (all []record) {
	for _, op := range ops {
		op.Answer = shorten(op.Answer)
		all = append(all, newRecord(op.Start, op))
	}
	for _, e := range events {
		if e.Type != history.Digest && e.Type != history.Usage && wanted(e) && len(all) < maxRecords {
			all = append(all, newRecord(e.At, e))
		}
	}
	slices.SortStableFunc(all, func(a, b record) int { return cmp.Compare(a.At, b.At) })
	return all
}

func newRecord(at int64, v any) record {
	text, err := json.Marshal(v)
	if err != nil {
		return record{at, err.Error()}
	}
	return record{at, string(text)}
}

// shorten removes the middle of a long string. It keeps the end, which holds the newest elements of
// a list.
func shorten(s string) string {
	if len(s) <= maxTextLen {
		return s
	}
	return s[:maxTextLen/2] + "…" + s[len(s)-maxTextLen/2:]
}
