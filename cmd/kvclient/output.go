package main

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fields is a JSON object.
type fields map[string]any

// meta adds the response metadata: the revision, log position, replay flag and serving node.
func (f fields) meta(m client.Meta) fields {
	f["revision"], f["index"], f["term"], f["replayed"], f["node"] = m.Revision, m.Index, m.Term, m.Replayed, m.Node
	return f
}

// age adds the staleness of a read, if the node reported it.
func (f fields) age(a client.Age) fields {
	if a.AgeKnown {
		f["age_ms"] = a.Age.Milliseconds()
	}
	return f
}

func (f fields) bytes(name string, b []byte) { kvjson.Object(f).Bytes(name, b) }

func (f fields) time(name string, t time.Time) { kvjson.Object(f).Time(name, t) }

// keyValue returns the JSON object for a key.
func keyValue(kv client.KeyValue, withValue bool) fields {
	return fields(kvjson.KeyValue(wireKeyValue(kv), withValue))
}

func wireKeyValue(kv client.KeyValue) *kvoncev1.KeyValue {
	return &kvoncev1.KeyValue{Key: []byte(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision,
		Version: kv.Version, TtlMs: uint64(kv.TTL.Milliseconds())}
}

// print writes to standard output. It pauses the watchdog, so time spent waiting for a slow reader
// does not count towards --timeout.
func (a *app) print(text string) {
	defer a.watchdog.Pause()()
	a.stdout.Printf("%s", text)
}

func (a *app) printf(format string, args ...any) { a.print(fmt.Sprintf(format, args...)) }

// outputErr returns an error if a write to standard output has failed, and nil otherwise. Commands
// with long output check it as they print.
func (a *app) outputErr() error {
	if err := a.stdout.Err(); err != nil {
		return &client.Error{Code: "OUTPUT_FAILED", Outcome: client.Applied, Message: "the command succeeded, but its output was lost", Cause: err}
	}
	return nil
}

// hint prints a note for the user to standard error. With JSON output it prints nothing, because
// programs expect only errors there.
func (a *app) hint(format string, args ...any) {
	if a.output != "json" {
		_, _ = fmt.Fprintf(a.stderr, "kvclient: "+format+"\n", args...) // a write error cannot be reported
	}
}

// json prints v as a single line of JSON.
func (a *app) json(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	a.printf("%s\n", b)
	return nil
}

// printResult prints the plain text. With JSON output, it prints the fields in f and the response
// metadata instead.
func (a *app) printResult(plain string, f fields, m client.Meta) error {
	if a.output == "json" {
		return a.json(f.meta(m))
	}
	a.print(plain)
	return nil
}

// columnGap is the number of spaces between the columns of a table.
const columnGap = 2

// table prints rows in aligned columns under a heading. For a paged listing, use printTable.
func (a *app) table(heading string, rows [][]string) error {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, columnGap, ' ', 0)
	_, _ = fmt.Fprintln(w, strings.ReplaceAll(heading, " ", "\t")) // Flush reports any write error
	for _, r := range rows {
		_, _ = fmt.Fprintln(w, strings.Join(r, "\t"))
	}
	err := w.Flush()
	a.print(b.String())
	return err
}

// printList prints a list as a table. With JSON output, it prints an object that holds the list
// under the given name.
func (a *app) printList(name string, list []fields, heading string, rows [][]string) error {
	if a.output == "json" {
		return a.json(fields{name: list})
	}
	return a.table(heading, rows)
}

// quoted returns key unchanged if all its characters are printable, and in quotes otherwise. It
// also quotes a key that starts with a quotation mark, so that no two keys look the same.
func quoted(key string) string {
	if strings.HasPrefix(key, `"`) {
		return strconv.Quote(key)
	}
	for _, r := range key {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return strconv.Quote(key)
		}
	}
	return key
}

func number(n uint64) string { return strconv.FormatUint(n, 10) }

func ms(n uint64) string { return (time.Duration(n) * time.Millisecond).String() }
