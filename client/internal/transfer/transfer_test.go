package transfer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var (
	header  = Header{Store: Cluster, Consumer: "c", RetentionMs: 10, ResultRetentionMs: 10, EntityRetentionMs: 20}
	samples = []Item{
		{Type: Entity, Entity: "é", Sequence: math.MaxUint64},
		{Type: Message, Key: "\xff\n", State: Completed, Fingerprint: Hex{1}, Result: `"<\u0000>"`, Response: []byte{0}},
		{Type: Message, Key: "007", State: Uncertain},
		{Type: DeadLetter, Key: "d", Reason: Rejected, Payload: "\x00", PayloadBytes: 9},
		{Type: Stop, Key: "s"},
	}
)

type recorder struct {
	Header
	inserted []Item
	err      error
}

func (r *recorder) Describe(context.Context) (Header, error) { return r.Header, nil }
func (r *recorder) RetentionRemedy(Header) string            { return "raise it" }
func (r *recorder) Concurrency() int                         { return 1 }
func (r *recorder) CheckQuotas() error                       { return nil }

func (r *recorder) Unsettled(context.Context, func()) (map[Text][]Hex, error) { return nil, nil }

func (r *recorder) Check(_ context.Context, items []Item) ([]Decision, error) {
	return make([]Decision, len(items)), nil
}

func (r *recorder) Insert(_ context.Context, items []Item) ([]Decision, error) {
	for _, item := range items {
		item.Line = 0
		r.inserted = append(r.inserted, item)
	}
	return make([]Decision, len(items)), r.err
}

func exported(t testing.TB, items ...Item) string {
	var file strings.Builder
	_, err := Export(&file, header, func(yield func(Item, error) bool) {
		for _, item := range items {
			yield(item, nil)
		}
	}, inboxfile.ExportOptions{})
	require.NoError(t, err)
	return file.String()
}

func imported(t testing.TB, into Header, file string) ([]Item, error) {
	target := &recorder{Header: into}
	_, err := Import(t.Context(), target, strings.NewReader(file), inboxfile.ImportOptions{OnWarning: func(string) {}})
	if err != nil {
		require.Empty(t, target.inserted)
		require.Equal(t, consume.NotApplied, consume.OutcomeOf(err))
	}
	return target.inserted, err
}

func TestMisreadKeysInMemoryNeedRaw(t *testing.T) {
	for _, key := range []string{"a\r", "\ufeffa", "a  ", "a\x00", "caf\ufffd"} {
		target := &recorder{Header: header}
		_, err := ImportKeys(t.Context(), target, []string{"first", key}, inboxfile.ImportOptions{})
		require.ErrorIs(t, err, consume.ErrInvalid, "%q", key)
		require.ErrorContains(t, err, "keys[1]")
		require.Empty(t, target.inserted)
		_, err = ImportKeys(t.Context(), target, []string{key}, inboxfile.ImportOptions{Raw: true})
		require.NoError(t, err)
		require.EqualValues(t, key, target.inserted[0].Key)
	}
}

func TestInputThatMayBeIncompleteCausesAWarning(t *testing.T) {
	var warnings []string
	o := inboxfile.ImportOptions{OnWarning: func(text string) { warnings = append(warnings, text) }}
	for _, file := range []string{"a\n", "a\r\n\r\n", "\xff\xfea\x00\n\x00", "pay-1234\npay-12"} {
		_, err := Import(t.Context(), &recorder{Header: header}, strings.NewReader(file), o)
		require.NoError(t, err)
	}
	_, err := ImportKeys(t.Context(), &recorder{Header: header}, nil, o)
	require.NoError(t, err)
	require.Len(t, warnings, 2)
	require.Contains(t, warnings[0], `"pay-12", has no line ending`)
	require.Contains(t, warnings[1], "no keys")
}

func TestKeyDoesNotKeepItsRowInMemory(t *testing.T) {
	const rows, rowBytes = 200, 100 << 10
	file := "id,body\n" + strings.Repeat("a,"+strings.Repeat("x", rowBytes)+"\n", rows)
	live := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	target, before := &recorder{Header: header}, live()
	_, err := Import(t.Context(), target, strings.NewReader(file), inboxfile.ImportOptions{Column: "id"})
	require.NoError(t, err)
	require.Less(t, live()-before, int64(rows*rowBytes/4))
	runtime.KeepAlive([]any{target, file})
}

func TestExportSurvivesWindows(t *testing.T) {
	file := exported(t, samples...)
	windows := "\ufeff" + strings.ReplaceAll(file, "\n", "\r\n") + "\r\n"
	var wide []byte
	for _, unit := range utf16.Encode([]rune(windows)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	for _, form := range []string{file, strings.TrimSpace(file), windows, string(wide)} {
		items, err := imported(t, header, form)
		require.NoError(t, err)
		require.Equal(t, samples, items)
	}
}

func TestIncompleteOrEditedExportImportsNothing(t *testing.T) {
	file := exported(t, samples...)
	for length := range len(file) - 1 {
		_, err := imported(t, header, file[:length])
		require.ErrorIs(t, err, consume.ErrInvalid, "%q", file[:length])
	}
	lines := strings.SplitAfter(file, "\n")
	for edited, want := range map[string]string{
		strings.Join(lines[:3], ""):                            "line 4: the export is truncated",
		strings.Join(lines[1:], ""):                            "line 1",
		strings.Replace(file, lines[2], "", 1):                 "has 4 items, but was written with 5",
		strings.Replace(file, "é", "?", 1):                     "checksum",
		strings.Replace(file, `"version":1`, `"version":2`, 1): "version 2",
		exported(t, samples[3], samples[1]):                    "line 3: the export was reordered",
		file + file:                                            "one file at a time",
	} {
		_, err := imported(t, header, edited)
		require.ErrorContains(t, err, want)
	}
}

func TestTargetMustSuitTheExport(t *testing.T) {
	for _, x := range []struct {
		change func(*Header)
		want   string
	}{
		{func(h *Header) { h.RetentionMs-- }, "raise it"},
		{func(h *Header) { h.ResultRetentionMs-- }, "raise it"},
		{func(h *Header) { h.EntityRetentionMs-- }, "raise it"},
		{func(h *Header) { h.Consumer = "renamed" }, `"007" in line 4`},
		{func(h *Header) { h.Store = SQL }, `"007" in line 4`},
	} {
		into := header
		x.change(&into)
		_, err := imported(t, into, exported(t, samples...))
		require.ErrorContains(t, err, x.want)
	}
	_, err := imported(t, Header{RetentionMs: 10, ResultRetentionMs: 10}, exported(t, samples[1]))
	require.NoError(t, err, "the file has no entities and no uncertain messages")
}

func TestInterruptedImportOfAPipeHasAnUnknownOutcome(t *testing.T) {
	target := &recorder{err: errors.New("lost")}
	_, err := Import(t.Context(), target, io.MultiReader(strings.NewReader("k1\n")), inboxfile.ImportOptions{})
	require.ErrorIs(t, err, target.err)
	require.Equal(t, consume.Unknown, consume.OutcomeOf(err))
	require.Equal(t, []Item{{Type: Message, Key: "k1", State: Completed, AnyFingerprint: true, Result: "null"}}, target.inserted)
}

func TestImportWarnsOfWhatTheTargetOmits(t *testing.T) {
	file := exported(t, Item{Type: Entity, Entity: "e", Pinned: true}, samples[1], samples[3])
	for store, want := range map[string]string{Cluster: `^[^|]*1 entities[^|]*$`, SQL: `payloads of 1 .*\|.*key-value responses`} {
		var warnings []string
		target := &recorder{Header: header}
		target.Store = store
		_, err := Import(t.Context(), target, strings.NewReader(file),
			inboxfile.ImportOptions{OnWarning: func(w string) { warnings = append(warnings, w) }})
		require.NoError(t, err)
		require.Regexp(t, want, strings.Join(warnings, "|"))
	}
}

func TestCompressedFileIsNoRawList(t *testing.T) {
	_, err := Import(t.Context(), &recorder{}, strings.NewReader("\x1f\x8b\x08"), inboxfile.ImportOptions{Raw: true})
	require.ErrorContains(t, err, "gzip")
}

func TestDocumentedExport(t *testing.T) {
	page := doctest.Read(t, "docs/reference/stored-formats.md")
	file, _, _ := strings.Cut(page[strings.Index(page, `{"format"`):], "```")
	items, err := imported(t, Header{RetentionMs: 1 << 40, ResultRetentionMs: 1 << 40, EntityRetentionMs: 1 << 40}, file)
	require.NoError(t, err)
	require.Len(t, items, 2)
}

func FuzzExportFile(f *testing.F) {
	f.Add([]byte(exported(f, samples...)))
	f.Fuzz(func(t *testing.T, input []byte) {
		if items, err := imported(t, header, string(input)); err == nil && bytes.HasPrefix(input, []byte(`{"format"`)) {
			require.Equal(t, samples, items, "the checksum allows no other content")
		}
		item := Item{Type: Message, State: Completed, Key: "k" + Text(input[:min(len(input), 100)]), Result: Text(input)}
		items, err := imported(t, header, exported(t, item))
		require.NoError(t, err)
		require.Equal(t, []Item{item}, items)
	})
}

func TestFailedReadIsNotBlamedOnTheExport(t *testing.T) {
	file, failed := exported(t), errors.New("input/output error")
	for end := range len(file) + 1 {
		r, err := newExportReader(io.MultiReader(strings.NewReader(file[:end]), iotest.ErrReader(failed)))
		if err == nil {
			err = r.each(func(Item) bool { return true })
		}
		require.ErrorContains(t, err, failed.Error(), end)
	}
}
