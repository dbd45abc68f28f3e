package nodetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (f *inboxFixture) importText(consumer, text string) (inboxfile.Report, error) {
	return f.Inbox().Import(f.t.Context(), consumer, strings.NewReader(text), inboxfile.ImportOptions{})
}

func (f *inboxFixture) export(consumer string) string {
	var file strings.Builder
	_, err := f.Inbox().Export(f.t.Context(), consumer, &file, inboxfile.ExportOptions{})
	require.NoError(f.t, err)
	return file.String()
}

func keyLines(n int) string {
	var lines strings.Builder
	for i := range n {
		fmt.Fprintf(&lines, "k%d\n", i)
	}
	return lines.String()
}

func TestImportedKeysAreDuplicates(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x := t.Context(), f.Inbox()
		f.reject(f.Consumer("c"), "dead")
		succeeds(t)(x.Pause(ctx, "c"))
		report, err := f.importText("c", "007\ndead\n007\n")
		require.ErrorIs(t, err, ErrConflict)
		require.ErrorContains(t, err, `"dead" in line 2`)
		require.Equal(t, inboxfile.Report{Imported: 1, Found: 1, Rejected: 1}, report)
		_, err = x.ImportKeys(ctx, "c", []string{"007", "Ab"}, inboxfile.ImportOptions{Result: []byte("1")})
		require.NoError(t, err)
		succeeds(t)(x.Resume(ctx, "c"))

		for mode, options := range allModes {
			for key, result := range map[string]string{"007": "null", "Ab": "1"} {
				r, err := f.Consumer("c", options...).Handle(ctx, Message{Key: key, Body: []byte(mode)}, returning(nil))
				require.NoError(t, err)
				require.Equal(t, []any{true, result}, []any{r.Duplicate, string(r.Result)}, mode)
			}
		}
		for _, key := range []string{"7", "ab"} {
			_, err := x.Message(ctx, "c", key)
			require.ErrorIs(t, err, ErrNotFound)
		}
	})
}

func TestImportChecksQuotasFirst(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.set("inbox_consumer_records", 1500)
		f.set("inbox_consumers", 1)
		_, err := f.importText("c", keyLines(1501))
		require.ErrorIs(t, err, ErrInboxFull)
		require.ErrorContains(t, err, "inbox_consumer_records (needs 1501, has 1500 free);")
		for _, want := range []inboxfile.Report{{Imported: 1500}, {Found: 1500}} {
			for _, dryRun := range []bool{true, false} {
				report, err := f.Inbox().Import(t.Context(), "c", strings.NewReader(keyLines(1500)), inboxfile.ImportOptions{DryRun: dryRun})
				require.NoError(t, err)
				require.Equal(t, want, report)
			}
		}
	})
}

func TestRenamedConsumerKeepsItsHistory(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, old, renamed := t.Context(), f.Inbox(), f.Consumer("old"), f.Consumer("new")
		paid := Message{Key: "paid\xff", Body: []byte("a"), Entity: "e", Sequence: 5, CorrelationID: "trace"}
		first, err := old.Process(ctx, paid, f.Txn().Then(OpIncrement("balance", 7)))
		require.NoError(t, err)
		_, err = old.Process(ctx, Message{Key: paid.Key, Body: []byte("other")}, nil)
		require.ErrorIs(t, err, ErrConflict)
		f.reject(old, "dead", "redriven", "retried")
		f.readmit(old, "retried")
		_, err = x.Redrive(ctx, f.lettersOf("old", "redriven")[0], "copy", "request")
		require.NoError(t, err)
		succeeds(t)(x.Stop(ctx, "old", "stopped", "fraud"))
		handleOnce(ctx, f.Consumer("old", WithExternal(0), WithLease(shortLease)), Message{Key: "sent"}, returning(errInjected))
		time.Sleep(3 * shortLease)

		_, err = f.importText("new", f.export("old"))
		require.ErrorIs(t, err, ErrRefused)
		require.ErrorContains(t, err, `"sent"`)
		succeeds(t)(x.ResolveApplied(ctx, "old", "sent", nil))
		report, err := f.importText("new", f.export("old"))
		require.NoError(t, err)
		require.Equal(t, inboxfile.Report{Imported: 11}, report)
		require.Contains(t, f.log.String(), "unless this is a rename")
		require.ElementsMatch(t, strings.Split(f.export("old"), "\n")[1:12], strings.Split(f.export("new"), "\n")[1:12])

		again, err := renamed.Process(ctx, paid, f.Txn().Then(OpIncrement("balance", 7)))
		require.NoError(t, err)
		require.Equal(t, first.Txn.Ops, again.Txn.Ops)
		require.Equal(t, "7", f.value("balance"))
		for key, want := range map[string]error{"late": ErrStale, paid.Key: ErrConflict, "dead": ErrDead, "stopped": ErrStopped} {
			_, err = renamed.Process(ctx, Message{Key: key, Entity: "e", Sequence: 4}, nil)
			require.ErrorIs(t, err, want, key)
		}
		f.readmit(renamed, "dead")
		_, err = x.Retry(ctx, f.lettersOf("new", "redriven")[0])
		require.ErrorIs(t, err, ErrRefused)
	})
}

func TestImportReportsDeadLettersThatTheExportLacks(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.reject(f.Consumer("old"), "both", "settled")
		f.reject(f.Consumer("new"), "both")
		report, err := f.importText("old", f.export("new"))
		require.ErrorIs(t, err, ErrConflict)
		require.ErrorContains(t, err, `"settled"`)
		require.Equal(t, inboxfile.Report{Found: 2, Rejected: 1}, report)

		file := f.export("new")
		succeeds(t)(f.Inbox().Discard(t.Context(), f.lettersOf("new", "both")[0]))
		_, err = f.importText("new", file)
		require.NoError(t, err)
		require.Contains(t, f.log.String(), "discard them again")
	})
}

// kvclient restarts its timeout at each report, so a long listing must not be silent.
func TestImportReportsProgressWhileItListsDeadLetters(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.reject(f.Consumer("c"), "a", "b", "c")
		reports := 0
		_, err := f.Inbox().Import(t.Context(), "c", strings.NewReader(f.export("c")), inboxfile.ImportOptions{DryRun: true,
			OnProgress: func(p inboxfile.Progress) {
				if p.Phase == inboxfile.Checking && p.Done == 0 {
					reports++
				}
			}})
		require.NoError(t, err)
		require.GreaterOrEqual(t, reports, 3)
	})
}

func TestImportReportsTheDeadLetterOfAConflictThatTheExportLacks(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, name := range []string{"old", "new"} {
			_, err := f.Consumer(name).Handle(t.Context(), Message{Key: "k", Body: []byte("first")}, returning(nil))
			require.NoError(t, err)
		}
		_, err := f.Consumer("old").Handle(t.Context(), Message{Key: "k", Body: []byte("second")}, returning(nil))
		require.ErrorIs(t, err, ErrConflict)
		_, err = f.importText("old", f.export("new"))
		require.ErrorContains(t, err, "only this inbox has its dead letter")
		require.Contains(t, f.log.String(), "retention does not restart")
		_, err = f.importText("old", f.export("old"))
		require.NoError(t, err)
	})
}

func TestImportAcceptsTheLargestResult(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		options := inboxfile.ImportOptions{Result: bytes.Repeat([]byte("7"), 4<<20)}
		_, err := f.Inbox().ImportKeys(t.Context(), "c", []string{"k"}, options)
		require.ErrorContains(t, err, "inbox_result_bytes")
		f.set("inbox_result_bytes", 4<<20)
		_, err = f.Inbox().ImportKeys(t.Context(), "c", []string{"k"}, options)
		require.NoError(t, err)
		require.Greater(t, len(f.export("c")), 4<<20)
	})
}

func TestExportDetectsRunningWorkers(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("c")
		_, err := x.Export(ctx, "c", io.Discard, inboxfile.ExportOptions{})
		require.ErrorIs(t, err, ErrNotFound)
		_, err = f.importText("c", keyLines(4001))
		require.NoError(t, err)
		_, err = x.Export(ctx, "c", io.Discard, inboxfile.ExportOptions{OnProgress: func(p inboxfile.Progress) {
			if p.Done == 1 {
				time.Sleep(time.Second)
				_, _, err := c.Begin(ctx, Message{Key: "late"})
				require.NoError(t, err)
			}
		}})
		require.ErrorIs(t, err, ErrRefused)
		require.ErrorContains(t, err, `"late" changed`)
		_, err = x.Export(ctx, "c", io.Discard, inboxfile.ExportOptions{})
		require.ErrorContains(t, err, `"late" is leased`)

		var file bytes.Buffer
		_, err = x.Export(ctx, "c", &file, inboxfile.ExportOptions{Live: true})
		require.NoError(t, err)
		_, err = f.importText("d", file.String())
		require.ErrorContains(t, err, "--live")
		report, err := x.Import(ctx, "d", bytes.NewReader(file.Bytes()), inboxfile.ImportOptions{DryRun: true})
		require.NoError(t, err)
		require.EqualValues(t, 4002, report.Imported)
	})
}

// insertWithoutCheck sends an import's write without the read that precedes it.
func insertWithoutCheck(ctx context.Context, c *Client) error {
	stop := &kvoncev1.InboxItem{Type: kvoncev1.InboxItem_STOP, MessageKey: []byte("s")}
	items := &kvoncev1.ImportItems{Consumer: []byte("c"), Items: []*kvoncev1.InboxItem{stop}}
	cmd := engine.Command{Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_ImportItems{ImportItems: items}}}
	_, err := cmd.Result(testclient.DriverOf(c).WriteUnregistered(ctx, cmd))
	return err
}

func TestImportAndExportRespectPermissions(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		operator := f.connect(WithToken(f.addUser("operator", &kvoncev1.Grant{Right: kvoncev1.Grant_OPERATE})))
		defer testclient.DriverOf(operator).Stop()
		worker := f.connect(WithToken(f.addUser("consumer",
			&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Beginning: true})))
		defer testclient.DriverOf(worker).Stop()
		reader := f.connect(WithToken(f.addUser("reader",
			&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Beginning: true},
			&kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Name: []byte("secret")})))
		defer testclient.DriverOf(reader).Stop()
		for c, want := range map[*Client]error{operator: nil, worker: ErrNotAllowed} {
			_, err := c.Inbox().ImportKeys(ctx, "c", []string{"k"}, inboxfile.ImportOptions{})
			require.ErrorIs(t, err, want)
			require.ErrorIs(t, insertWithoutCheck(ctx, c), want)
			_, err = c.Inbox().Export(ctx, "c", io.Discard, inboxfile.ExportOptions{})
			require.ErrorIs(t, err, want)
		}

		_, err := f.Consumer("c").Process(ctx, payment, f.Txn().Then(OpIncrement("secret", 1)))
		require.NoError(t, err)
		_, err = f.importText("d", f.export("c"))
		require.NoError(t, err)
		for c, results := range map[*Client]int{reader: 1, worker: 0} {
			r, err := c.Consumer("d").Process(ctx, payment, nil)
			require.NoError(t, err)
			require.Len(t, r.Txn.Ops, results, "the source key has moved with the result")
		}
	})
}
