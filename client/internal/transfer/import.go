package transfer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/label"
)

// Target is the store that an import writes to.
type Target interface {
	// Describe returns the store, the consumer and its retention periods.
	Describe(context.Context) (Header, error)
	// RetentionRemedy tells an operator how to raise the retention periods to the given ones.
	RetentionRemedy(Header) string
	// Concurrency is the number of calls of Check or Insert that may run at a time.
	Concurrency() int
	// Check returns what Insert would decide about each item. The items of a call have one type.
	Check(context.Context, []Item) ([]Decision, error)
	// Unsettled returns the keys that never expire, and that an operator could still run. If a key can
	// have several such messages, it also returns their fingerprints. It calls progress while it makes
	// several requests.
	Unsettled(ctx context.Context, progress func()) (map[Text][]Hex, error)
	// CheckQuotas returns an error unless the store has space for all items that it has checked.
	CheckQuotas() error
	// Insert adds each item atomically unless it is present. It raises the sequence of an entity.
	Insert(context.Context, []Item) ([]Decision, error)
}

// Volatile is a [Target] that can lose a commit that it has reported, as in a failover to a lagging standby.
type Volatile interface {
	// Verify is like Check, whatever the import has inserted.
	Verify(context.Context, []Item) ([]Decision, error)
}

// Decision is what a store does with an item. The zero value means that it imports the item.
type Decision struct {
	Found  bool
	Reason inboxfile.Reason // set if the item is rejected
	Detail string           // may be empty, except for inboxfile.Unsupported
}

var remedies = map[inboxfile.Reason]string{
	inboxfile.Unfinished: "the inbox has started this message, and may run it again; resolve it",
	inboxfile.Stopped:    "an operator has stopped this message; resolve or unstop it",
	inboxfile.Dead: "the inbox has rejected this message, and a retry would run it; if it was applied elsewhere, " +
		"stop and resolve it in a cluster, or Discard it in SQL and import again",
	inboxfile.Conflict: "the inbox has another message with this key, or has handled its dead letter differently; " +
		"see the migration guide before you retry, redrive or discard it",
	inboxfile.Leftover: "only this inbox has its dead letter; discard that if the exported inbox applied the message",
	inboxfile.External: "it may have had an effect; finish or resolve it in the old inbox, and export again",
}

// maxExamples is the number of rejected items that an error names.
const maxExamples = 5

// pass is one reading of an import's input, which either checks or inserts its items.
type pass struct {
	inboxfile.ImportOptions
	target   Target
	into     Header
	from     *Header // nil for a list of keys
	progress inboxfile.Progress
	report   inboxfile.Report
	caveats  caveats
	// leftovers are the target's unsettled keys that the export has not named. When a consumer returns
	// to an inbox, the other one may have applied such a message and then expired its key.
	leftovers map[Text][]Hex
	// obstacles are the items that prevent the import, and rejections are the other rejected items.
	obstacles, rejections examples
}

// run checks all of the input before it imports any, so that a bad file changes nothing.
func run(ctx context.Context, t Target, o inboxfile.ImportOptions, in input) (inboxfile.Report, error) {
	into, err := t.Describe(ctx)
	if err != nil {
		return inboxfile.Report{}, err
	}
	check := pass{ImportOptions: o, target: t, into: into, progress: inboxfile.Progress{Phase: inboxfile.Checking}}
	insert := check
	if err := cmp.Or(check.run(ctx, in, t.Check), t.CheckQuotas()); err != nil {
		return inboxfile.Report{}, err
	}
	if check.from != nil && check.from.Consumer != into.Consumer {
		o.OnWarning(fmt.Sprintf("the file is the history of the consumer %q, so %q will skip those messages; "+
			"unless this is a rename, do not start its workers", check.from.Consumer, into.Consumer))
	}
	check.caveats.warn(o.OnWarning)
	if o.DryRun {
		return check.report, check.rejected(consume.NotApplied)
	}
	if found := check.report.Found - check.caveats.unapplied; found > 0 && into.Store == Cluster {
		o.OnWarning(fmt.Sprintf("the inbox already has %d items, whose retention does not restart; "+
			"if they are from an earlier rehearsal, raise the retention by its age", found))
	}
	insert.progress = inboxfile.Progress{Phase: inboxfile.Importing, Total: check.progress.Done}
	err = insert.run(ctx, in, t.Insert)
	if err == nil && insert.progress.Done != insert.progress.Total {
		err = failure(codeInvalid, "the input changed during the import")
	}
	if v, ok := t.(Volatile); ok && err == nil {
		err = insert.verify(ctx, in, v)
	}
	if err != nil {
		return insert.report, interrupted(err)
	}
	return insert.report, insert.rejected(consume.Applied)
}

// verify reads the input once more, because a pool can hide the lost connection that would reveal a loss.
func (p *pass) verify(ctx context.Context, in input, v Volatile) error {
	last := pass{target: p.target, into: p.into, progress: inboxfile.Progress{Phase: inboxfile.Checking, Total: p.progress.Total}}
	last.OnProgress = p.OnProgress
	if err := last.run(ctx, in, v.Verify); err != nil || last.report.Imported == 0 {
		return err
	}
	return failure(consume.CodeUnavailable,
		"the database has lost %d items, as in a failover, or a Discard or Cleanup has removed them", last.report.Imported)
}

// interrupted describes the failure of an import that may have inserted some of its items.
func interrupted(err error) error {
	e := consume.Error{Code: codeIO, Cause: err}
	if known, ok := errors.AsType[*consume.Error](err); ok {
		e = *known
	}
	e.Op, e.Outcome = ImportOp, consume.Unknown
	e.Message = strings.TrimSuffix("the import is incomplete, so repeat it before the workers start: "+e.Message, ": ")
	return &e
}

func (p *pass) run(ctx context.Context, in input, send sender) (err error) {
	var items iter.Seq2[Item, error]
	if p.from, items, err = in(); err != nil {
		return err
	}
	if p.from != nil && p.from.Live && !p.DryRun {
		return failure(codeInvalid, "the export was written with --live, so it may lack messages and only allows a dry run")
	}
	if p.from != nil {
		if p.leftovers, err = p.target.Unsettled(ctx, p.reportProgress); err != nil {
			return err
		}
	}
	queue := pipeline{send: send, done: p.count, limit: p.target.Concurrency(), overhead: len(p.into.Consumer)}
	if err := queue.run(ctx, p.withRetentionCheck(items)); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(p.leftovers)) {
		p.reject(&Item{Key: key}, Decision{Reason: inboxfile.Leftover})
	}
	if p.obstacles.count > 0 {
		return failure(codeRefused, "items that cannot move to this inbox: %v", &p.obstacles)
	}
	return nil
}

// withRetentionCheck rejects an export that the target would retain for less time than its source.
// The retention of entities matters only if the first item is one.
func (p *pass) withRetentionCheck(items iter.Seq2[Item, error]) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		checked := p.from == nil
		for item, err := range items {
			if !checked && err == nil {
				checked, err = true, p.checkRetention(item.Type == Entity)
			}
			if !yield(item, err) {
				return
			}
		}
	}
}

func (p *pass) checkRetention(hasEntities bool) error {
	needed := p.into
	needed.RetentionMs = max(needed.RetentionMs, p.from.RetentionMs)
	needed.ResultRetentionMs = max(needed.ResultRetentionMs, p.from.ResultRetentionMs)
	if hasEntities {
		needed.EntityRetentionMs = max(needed.EntityRetentionMs, p.from.EntityRetentionMs)
	}
	if needed == p.into {
		return nil
	}
	return failure(codeRetentionTooShort, "this inbox retains keys, results or entities for less time than the exported one; %s",
		p.target.RetentionRemedy(needed))
}

func (p *pass) count(items []Item, decisions []Decision) {
	moves := p.from != nil && (p.from.Store != p.into.Store || p.from.Consumer != p.into.Consumer)
	for i, d := range decisions {
		if p.caveats.add(&items[i], d, p.into.Store); items[i].Type != Entity {
			p.clearLeftover(&items[i], d)
		}
		switch {
		case moves && items[i].State == Uncertain:
			p.reject(&items[i], Decision{Reason: inboxfile.External})
		case d.Reason != "":
			p.reject(&items[i], d)
		case d.Found:
			p.report.Found++
		default:
			p.report.Imported++
		}
	}
	p.progress.Done += uint64(len(items))
	p.reportProgress()
}

func (p *pass) reportProgress() {
	if p.OnProgress != nil {
		p.OnProgress(p.progress)
	}
}

// clearLeftover records that the export has named a message. A rejection already reports the key.
func (p *pass) clearLeftover(item *Item, d Decision) {
	rest := slices.DeleteFunc(p.leftovers[item.Key], func(f Hex) bool { return bytes.Equal(f, item.Fingerprint) })
	if len(rest) == 0 || d.Reason != "" {
		delete(p.leftovers, item.Key)
	} else {
		p.leftovers[item.Key] = rest
	}
}

func (p *pass) reject(item *Item, d Decision) {
	r := inboxfile.Rejection{Line: item.Line, Key: string(cmp.Or(item.Key, item.Entity)), Reason: d.Reason,
		Detail: cmp.Or(d.Detail, remedies[d.Reason])}
	p.report.Rejected++
	switch {
	case r.Reason == inboxfile.External || r.Reason == inboxfile.Unsupported:
		p.obstacles.add(r)
	case p.progress.Phase == inboxfile.Checking && !p.DryRun:
		return // The next pass reports it.
	default:
		p.rejections.add(r)
	}
	if p.OnRejected != nil {
		p.OnRejected(r)
	}
}

// rejected returns an error if items were rejected, because such a message can be applied again.
func (p *pass) rejected(outcome consume.Outcome) error {
	if p.rejections.count == 0 {
		return nil
	}
	err := failure(codeConflict, "items that the inbox has in another state, which it keeps: %v", &p.rejections)
	err.Outcome = outcome
	return err
}

// examples counts rejected items, and describes the first few.
type examples struct {
	count int
	first []string
	last  string // the last detail in first
}

func (e *examples) add(r inboxfile.Rejection) {
	if e.count++; e.count > maxExamples {
		return
	}
	text := fmt.Sprintf("%q", label.Text(r.Key))
	if r.Line > 0 {
		text += fmt.Sprintf(" in line %d", r.Line)
	}
	if r.Detail != e.last {
		text += " (" + r.Detail + ")"
	}
	e.first, e.last = append(e.first, text), r.Detail
}

func (e *examples) String() string {
	text := strings.Join(e.first, ", ")
	if e.count > maxExamples {
		text += fmt.Sprintf(" and %d more", e.count-maxExamples)
	}
	return text
}
