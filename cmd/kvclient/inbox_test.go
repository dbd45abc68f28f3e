package main

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestInboxUsageErrorsSendNothing(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"inbox":                                                             "requires a subcommand",
		"inbox fly":                                                         `unknown command "inbox fly"`,
		"inbox get payments":                                                "inbox get takes the arguments CONSUMER KEY",
		"inbox list payments --state lost":                                  `--state is "lost", must be in_progress`,
		"inbox list payments --older-than -1s":                              "--older-than is -1s",
		"inbox list payments --consistency eventual":                        "--consistency is",
		"inbox resolve payments k":                                          "exactly one of --applied",
		"inbox resolve payments k --applied --dead":                         "exactly one of --applied",
		"inbox resolve payments k --dead --result v":                        "--result requires --applied",
		"inbox resolve payments k --applied --reason v":                     "--reason requires --dead",
		"inbox dead-letter payments k --fingerprint xy":                     "must be hexadecimal",
		"inbox resolve payments --applied":                                  "exactly one of a KEY or --keys-from",
		"inbox resolve payments --all --applied":                            "--all",
		"inbox resolve payments --keys-from - --applied --result --dry-run": "--result is followed by --dry-run",
		"inbox resolve payments k --applied --if-version=":                  "--if-version is empty",
		"inbox retry payments":                                              "exactly one of a KEY, --keys-from, or --all",
		"inbox retry payments k --all":                                      "exactly one of",
		"inbox retry payments --error unknown currency":                     "currency was read as a KEY",
		"inbox retry payments k --dry-run":                                  "--dry-run cannot be combined",
		"inbox retry payments --all --corrected":                            "--corrected requires a KEY",
		"inbox retry payments k --corrected --corrected-fingerprint 01":     "only one of",
		"inbox retry payments k --corrected-body -":                         "is empty",
		"inbox retry payments --since noon":                                 "must be a time",
		"inbox retry payments --since 1h --until 2h":                        "must be earlier",
		"inbox discard payments":                                            "exactly one of",
		"inbox discard payments --yes":                                      "exactly one of",
		"inbox discard payments --older-than 0 --yes":                       "exactly one of",
		"inbox discard payments --all":                                      "add --yes",
		"inbox discard payments --error timeout":                            "add --yes",
		"inbox discard payments --all --error timeout --yes":                "--all cannot be combined",
		"inbox discard payments --error= --yes":                             "--error is empty",
		"inbox discard payments --reason= --until 1h --yes":                 "--reason is empty",
		"inbox discard payments --yes --key-prefix --dry-run":               "--key-prefix is followed by --dry-run",
		"inbox discard payments --keys-from=":                               "--keys-from is empty",
		"inbox discard payments --keys-from -":                              "has no keys",
		"inbox list payments --state stopped --error x":                     "cannot be combined with filters",
		"inbox pause":                                      "either a consumer or --all",
		"inbox resume":                                     "either a consumer or --all",
		"inbox resume payments --all":                      "either a consumer or --all",
		"inbox redrive payments k":                         "--as is missing",
		"inbox consumer payments --retention -1s":          "--retention is -1s",
		"inbox consumer payments --retention 1h --default": "--default cannot be combined",
	} {
		r := kvclient("", strings.Fields(line)...)
		require.Equal(t, exitUsage, r.code, "%s: %s", line, r.stderr)
		require.Contains(t, r.stderr, want, line)
		require.Empty(t, r.stdout)
	}
	require.Equal(t, exitUsage, kvclient("", "inbox", "get", "payments", "").code)
	require.Equal(t, exitUsage, kvclient("", "inbox", "discard", "payments", "", "--yes").code)
	require.Equal(t, exitUsage, kvclient("{", "inbox", "process", "payments", "k").code)
	require.Equal(t, exitUnavailable, kvclient("", "inbox", "get", "payments", "k").code, "a valid command must get as far as connecting")
}

func TestGroupHelpListsSubcommands(t *testing.T) {
	t.Parallel()
	for _, c := range slices.Concat(inboxCommands, benchCommands) {
		group := kvclient("", "help", strings.Fields(c.name)[0]).stdout
		require.Contains(t, group, "  "+c.name+" ")
		words := strings.Fields(c.name)
		h := kvclient("", append(words, "--help")...)
		require.Equal(t, exitOK, h.code)
		require.Contains(t, h.stdout, strings.TrimSpace("Usage: kvclient "+c.name+" [flags] "+c.args)+"\n")
		require.Equal(t, h.stdout, kvclient("", append([]string{"help"}, words...)...).stdout)
	}
}

// renderFormats returns the output of the print callback in each output format.
func renderFormats(t *testing.T, print func(*app) error) (plain, table, json string) {
	t.Helper()
	var forms []string
	for _, form := range []string{"plain", "table", "json"} {
		var out strings.Builder
		require.NoError(t, print(&app{stdout: &cli.Output{Writer: &out}, output: form}))
		forms = append(forms, out.String())
	}
	return forms[0], forms[1], forms[2]
}

func sequence[T any](list ...T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, x := range list {
			if !yield(x, nil) {
				return
			}
		}
	}
}

func TestMessagesInEachOutputFormat(t *testing.T) {
	m := client.MessageRecord{Key: "order\n1", State: client.MessageUncertain, Age: 90*time.Minute + 7*time.Millisecond, Known: 2 * time.Hour,
		Failures: 1, LastError: "a\x1b\nb",
		Attempts: 2, Fence: 9, External: true, DownstreamKey: "kvonce-1", Fingerprint: []byte{0xab}, Result: []byte("\xff")}
	plain, table, json := renderFormats(t, func(a *app) error {
		return printRecords(a, "messages", messageHeading, sequence(m), messageRow, messageFields)
	})
	require.Equal(t, `"order\n1"`+"\tuncertain\t1h30m0s\t2\t-\tkvonce-1\n", plain)
	require.Equal(t, "KEY         STATE      AGE      ATTEMPTS  CORRELATION-ID  DOWNSTREAM-KEY\n"+
		`"order\n1"  uncertain  1h30m0s  2         -               kvonce-1`+"\n", table)
	const object = `{"age_ms":5400007,"attempts":2,"correlation_id":"","downstream_key":"kvonce-1","entity":"","external":true,"failures":1,"fence":9,` +
		`"fingerprint":"ab","key":"order\n1","known_ms":7200000,"last_error":"a\u001b\nb","lease_ms":0,"maybe_sent":false,` +
		`"result_base64":"/w==","result_gone":false,"sequence":0,"state":"uncertain"}`
	require.Equal(t, `{"messages":[`+object+"]}\n", json)

	plain, table, json = renderFormats(t, func(a *app) error {
		return a.printRecord(messageHeading+messageDetails, messageRow(&m), messageFields(&m))
	})
	require.Contains(t, plain, "age                1h30m0s\n")
	require.Contains(t, plain, `result             "\xff"`+"\n")
	require.Contains(t, plain, `last-error         "a\x1b\nb"`+"\n")
	require.Len(t, strings.Split(table, "\n"), 3)
	require.Equal(t, object+"\n", json)
	_, _, json = renderFormats(t, func(a *app) error {
		return printRecords(a, "messages", messageHeading, sequence[client.MessageRecord](), messageRow, messageFields)
	})
	require.Equal(t, `{"messages":[]}`+"\n", json, "an empty list must be encoded as []")
}

// Each heading has one word for each column of its rows.
func TestHeadingsMatchColumnCounts(t *testing.T) {
	require.Len(t, strings.Fields(messageHeading+messageDetails), len(messageRow(&client.MessageRecord{})))
	require.Len(t, strings.Fields(letterHeading+letterDetails), len(letterRow(&client.DeadLetter{})))
	require.Len(t, strings.Fields(consumerHeading), len(consumerRow(&client.ConsumerSettings{})))
}

// kvclient's JSON output uses the same field names as the HTTP API.
func TestJSONFieldsMatchHTTPAPI(t *testing.T) {
	for _, c := range []struct {
		fromCLI  fields
		fromHTTP kvjson.Object
	}{
		{messageFields(&client.MessageRecord{}), kvjson.Message(&kvoncev1.MessageRecord{}, 0)},
		{letterFields(&client.DeadLetter{}, true), kvjson.DeadLetter(&kvoncev1.DeadLetter{}, 0, true)},
		{consumerFields(&client.ConsumerSettings{}), kvjson.Consumer(&kvoncev1.Consumer{Counts: &kvoncev1.ConsumerCounts{}})},
	} {
		require.Equal(t, slices.Sorted(maps.Keys(c.fromCLI)), slices.Sorted(maps.Keys(c.fromHTTP)))
	}
}

func TestTimeFlagFormats(t *testing.T) {
	now := time.Date(2026, 3, 1, 16, 30, 0, 0, time.UTC)
	for _, text := range []string{"2026-03-01T14:30:00Z", "2026-03-01t14:30:00.000z", "2026-03-01 14:30", "2026-03-01 14:30:00 UTC",
		"2026-03-01T15:30+01:00", "2026-03-01 09:30:00 -0500", "2h", "120 m"} {
		got, err := timeFlag("since", text, now)
		require.NoError(t, err, text)
		require.Equal(t, now.Add(-2*time.Hour), got.UTC(), text)
	}
	for _, text := range []string{"14:30", "01/03/2026", "2026-03-01 14:30 CET", "-2h", "0", "1772375400", "0001-01-01"} {
		_, err := timeFlag("since", text, now)
		require.Error(t, err, text)
	}
}

func TestBulkProgressAndUnknownOutcomes(t *testing.T) {
	var out, errs strings.Builder
	a := &app{stdout: &cli.Output{Writer: &out}, stderr: &errs, watchdog: watchdog.New(t.Context(), time.Hour)}
	defer a.watchdog.End()
	r := newBulkReport(a, "resolved", false, 5)
	r.nextProgress = time.Time{}
	unknown := failure("resolve", client.CodeUnanswered, client.Unknown, "no response")
	r.item(client.BulkItem{Key: "a", Err: unknown})
	require.Equal(t, "kvclient: 1 of 5 keys so far\n", errs.String())
	require.Equal(t, exitUnknown, exitCode(r.finish(&client.BulkSummary{Failed: 1}, unknown)))
	require.Regexp(t, "^a\tunknown\t-\t.*no response.*\n0 resolved, 0 skipped, 1 failed\n$", out.String())
}

// A producer that reads from a pipe must not mistake a truncated payload for the whole message.
func TestTruncatedPayloadIsPrintedOnlyAsJSON(t *testing.T) {
	var out strings.Builder
	a := &app{stdout: &cli.Output{Writer: &out}, output: "plain"}
	require.Error(t, a.printPayload(client.Redriven{Payload: []byte("begin"), PayloadBytes: 10}))
	require.Empty(t, out.String())
	a.output = "json"
	require.NoError(t, a.printPayload(client.Redriven{Payload: []byte("begin"), PayloadBytes: 10}))
	require.Contains(t, out.String(), `"payload":"begin","payload_bytes":10`)
}

// If a message key has several dead letters, the user must select one. The error lists the
// fingerprints to choose from.
func TestMultipleDeadLettersRequireFingerprint(t *testing.T) {
	_, err := singleLetter(nil)
	require.Equal(t, exitNotFound, exitCode(err))
	_, err = singleLetter([]client.DeadLetter{{Fingerprint: []byte{1}, Reason: "rejected"}, {Reason: "key_conflict"}})
	require.Equal(t, exitUsage, exitCode(err))
	require.ErrorContains(t, err, `--fingerprint: "01" (rejected), "" (key_conflict)`)
}

// If a flag is omitted, the consumer keeps the value that was declared earlier. A shorter retention
// is therefore still checked against the redelivery horizon.
func TestOmittedRetentionFlagsKeepTheirValues(t *testing.T) {
	declared := client.ConsumerSettings{Declared: true, Spans: client.Spans{Retention: 720 * time.Hour, ResultRetention: 720 * time.Hour,
		RedeliveryHorizon: 336 * time.Hour, EntityRetention: 800 * time.Hour}}
	s := retentionFlags{given: client.Spans{Retention: 400 * time.Hour}, set: func(flag string) bool { return flag == "retention" }}
	require.Equal(t, client.Spans{Retention: 400 * time.Hour, RedeliveryHorizon: 336 * time.Hour, EntityRetention: 800 * time.Hour}, s.applyTo(declared))
}

func TestUndeclaredConsumerKeepsItsRetention(t *testing.T) {
	const retention = 336 * time.Hour
	current := client.ConsumerSettings{Spans: client.Spans{Retention: retention, ResultRetention: retention, EntityRetention: retention}}
	s := retentionFlags{given: client.Spans{ResultRetention: time.Hour}, set: func(flag string) bool { return flag == "result-retention" }}
	require.Equal(t, client.Spans{Retention: retention, ResultRetention: time.Hour}, s.applyTo(current))
	require.Equal(t, client.Spans{ResultRetention: time.Hour}, s.applyTo(client.ConsumerSettings{}), "a new consumer gets the default")
}

func TestMessageShowsAFailedComparison(t *testing.T) {
	m := client.MessageRecord{Key: "debit-1", State: client.MessageCompleted, ResultGone: true, CompareFailed: true}
	plain, _, json := renderFormats(t, func(a *app) error {
		return a.printRecord(messageHeading+messageDetails, messageRow(&m), messageFields(&m))
	})
	require.Regexp(t, `compare-failed +true\n`, plain)
	require.Contains(t, json, `"compare_failed":true`)
}
