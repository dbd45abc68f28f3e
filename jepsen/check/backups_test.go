package check_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// backupRun is a correct run of five writes. Write i has revision i and log index 10*i, and is sent
// at i seconds. The client of write 3 saw no response. The point is at index 30.
type backupRun struct {
	ops      []history.Operation
	original history.Contents
	listing  history.Listing
	point    history.Point
}

const oneSecond = int64(1e9)

func postedKey(i int64) string { return fmt.Sprint("posted/", i) }

func postedUpTo(last int64) history.Contents {
	c := history.Contents{Counter: last, Revisions: map[string]uint64{}, Responses: map[string]history.StoredResponse{}}
	for i := int64(1); i <= last; i++ {
		c.Revisions[postedKey(i)] = uint64(i)
		c.Responses[postedKey(i)] = history.StoredResponse{Number: i, Revision: uint64(i), Result: postedKey(i)}
	}
	return c
}

func newBackupRun() *backupRun {
	r := &backupRun{
		original: postedUpTo(5),
		listing:  history.Listing{Ranges: []history.Range{{First: 15, Last: 40}, {First: 55, Last: 55}}, Window: 2 * oneSecond},
		point:    history.Point{Promised: true, Index: 30, Contents: postedUpTo(3)},
	}
	for i := int64(1); i <= 5; i++ {
		op := history.Operation{ID: uint64(i), Kind: history.Post, Key: postedKey(i), Argument: history.AsMessage,
			Outcome: history.Unknown, Start: i * oneSecond}
		if i != 3 {
			op.Outcome, op.End, op.Number, op.Revision, op.Index = history.Applied, op.Start+1, i, uint64(i), uint64(10*i)
		}
		r.ops = append(r.ops, op)
	}
	return r
}

func (r *backupRun) events() []history.Event {
	return []history.Event{
		{Type: history.Protected, Index: 10},
		{Type: history.Audited, At: 6 * oneSecond, Contents: &r.original},
		{Type: history.Listed, Listing: &r.listing},
		{Type: history.Inspected, Point: &r.point},
	}
}

func requireBackupViolation(t *testing.T, v history.CheckerReport, kind string) {
	t.Helper()
	if kind == "" {
		require.Equal(t, history.Pass, v.Result, "%+v", v)
		return
	}
	require.Equal(t, history.Fail, v.Result, "%+v", v)
	require.Equal(t, kind, v.Violations[0].Kind, "%+v", v)
}

func TestBackupsComparesPointsWithHistory(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*backupRun)
		kind   string
	}{
		"correct":                    {func(*backupRun) {}, ""},
		"unknown write is not there": {func(r *backupRun) { r.point.Contents = postedUpTo(2) }, ""},
		"earlier write is missing":   {func(r *backupRun) { r.point.Contents = postedUpTo(1) }, check.LostWrite},
		"later write is there":       {func(r *backupRun) { r.point.Contents = postedUpTo(4) }, check.WrongPoint},
		"write is applied twice":     {func(r *backupRun) { r.point.Contents.Counter++ }, check.DuplicateEffect},
		"write was never committed": {func(r *backupRun) {
			delete(r.original.Revisions, postedKey(3))
			r.original.Counter--
		}, check.ForeignWrite},
		"unknown write is skipped": {func(r *backupRun) {
			r.point.Index, r.point.Contents = 40, postedUpTo(4)
			delete(r.point.Contents.Revisions, postedKey(3))
			r.point.Contents.Counter--
		}, check.LostWrite},
		"response is missing":   {func(r *backupRun) { delete(r.point.Contents.Responses, postedKey(1)) }, check.WrongResponse},
		"response is too new":   {func(r *backupRun) { r.point.Contents.Responses = postedUpTo(4).Responses }, check.WrongResponse},
		"other index":           {func(r *backupRun) { r.point.Target.Index = 31 }, check.WrongPoint},
		"beyond the revision":   {func(r *backupRun) { r.point.Target.Revision = 1 }, check.WrongPoint},
		"short of the revision": {func(r *backupRun) { r.point.Target.Revision = 5 }, check.WrongPoint},
		"beyond the time":       {func(r *backupRun) { r.point.Target.At = oneSecond }, check.WrongPoint},
		"short of the time":     {func(r *backupRun) { r.point.Target.At = 5 * oneSecond }, check.WrongPoint},
		"listed point fails":    {func(r *backupRun) { r.point.Error = "corrupt" }, check.Unrestorable},
		"window is pruned":      {func(r *backupRun) { r.listing.Ranges[0].First = 21 }, check.Unrestorable},
	} {
		t.Run(name, func(t *testing.T) {
			r := newBackupRun()
			c.change(r)
			requireBackupViolation(t, check.Backups(r.ops, r.events()), c.kind)
		})
	}
}

func TestBackupsComparesRestoredClusterWithPredecessor(t *testing.T) {
	for inherited, kind := range map[int64]string{1: check.LostWrite, 3: "", 4: check.WrongPoint} {
		r, successor := newBackupRun(), postedUpTo(inherited)
		events := append(r.events(),
			history.Event{Type: history.Rebuilt, At: 7 * oneSecond, Index: 30},
			history.Event{Type: history.Audited, At: 8 * oneSecond, Contents: &successor})
		requireBackupViolation(t, check.Backups(r.ops, events), kind)
	}
}

func TestBackupsWithoutRestoreIsUndecided(t *testing.T) {
	r := newBackupRun()
	require.Equal(t, history.Undecided, check.Backups(r.ops, r.events()[:3]).Result)
}
