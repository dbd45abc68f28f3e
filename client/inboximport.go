package client

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/transfer"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Import adds an export, or a list of processed keys, to a consumer's inbox. A listed key becomes a
// completed message, whatever body arrives later. Retention starts at the import.
//
// Import checks the whole input and the quotas first. It then inserts each item unless the inbox
// has it, so it is safe to repeat during a cut-over. Later, it would restore discarded dead letters.
// If the inbox has a key as unfinished, stopped, dead or another message, Import adds all other
// items, and returns [ErrConflict] with the report.
//
// It requires the operate permission. If r cannot seek, it is copied to a temporary file.
func (x Inbox) Import(ctx context.Context, consumer string, r io.Reader, o inboxfile.ImportOptions) (inboxfile.Report, error) {
	return transfer.Import(ctx, x.newImportTarget(consumer), r, x.orLogWarnings(consumer, o))
}

func (x Inbox) orLogWarnings(consumer string, o inboxfile.ImportOptions) inboxfile.ImportOptions {
	if o.OnWarning == nil {
		o.OnWarning = func(warning string) { x.client.config.Log.Warn(warning, "consumer", consumer) }
	}
	return o
}

// ImportKeys is like [Inbox.Import] for keys in memory. Unless o.Raw is set, it rejects a key with a
// line ending, a byte order mark, NUL, U+FFFD or surrounding white space.
func (x Inbox) ImportKeys(
	ctx context.Context, consumer string, keys []string, o inboxfile.ImportOptions,
) (inboxfile.Report, error) {
	return transfer.ImportKeys(ctx, x.newImportTarget(consumer), keys, x.orLogWarnings(consumer, o))
}

// importTarget implements transfer.Target for a consumer of the cluster.
type importTarget struct {
	inbox    Inbox
	consumer string

	mu      sync.Mutex
	demands map[string]*kvoncev1.ImportCheck_Demand // the totals of all checks, by quota
}

func (x Inbox) newImportTarget(consumer string) *importTarget {
	return &importTarget{inbox: x, consumer: consumer, demands: map[string]*kvoncev1.ImportCheck_Demand{}}
}

// Concurrency keeps the leader's two entries in flight full.
func (t *importTarget) Concurrency() int { return 4 }

func (t *importTarget) Describe(ctx context.Context) (transfer.Header, error) {
	check, err := t.check(ctx, nil)
	return headerOf(t.consumer, check.GetSpans()), err
}

// RetentionRemedy keeps entities at least as long as keys, as the default does.
func (t *importTarget) RetentionRemedy(h transfer.Header) string {
	period := func(ms uint64) string {
		if d := between(0, ms); d%(24*time.Hour) != 0 {
			return d.String()
		}
		return fmt.Sprintf("%dd", between(0, ms)/(24*time.Hour))
	}
	return fmt.Sprintf("run 'kvclient inbox consumer %q --retention %s --result-retention %s --entity-retention %s'",
		t.consumer, period(h.RetentionMs), period(h.ResultRetentionMs), period(max(h.EntityRetentionMs, h.RetentionMs)))
}

func (t *importTarget) check(ctx context.Context, items []*kvoncev1.InboxItem) (*kvoncev1.ImportCheck, error) {
	r, err := t.inbox.query(ctx, transfer.ImportOp, nil, &kvoncev1.InboxRead{Consumer: []byte(t.consumer),
		Kind: &kvoncev1.InboxRead_CheckImport{CheckImport: &kvoncev1.CheckImport{Items: items}}})
	return r.GetRead().GetInbox().GetImportCheck(), err
}

func (t *importTarget) Check(ctx context.Context, items []transfer.Item) ([]transfer.Decision, error) {
	return decideItems(items, func(items []*kvoncev1.InboxItem) ([]byte, error) {
		check, err := t.check(ctx, items)
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, d := range check.GetDemands() {
			if d.Quota != "inbox_consumers" { // All requests name the same consumer.
				d.Needed += t.demands[d.Quota].GetNeeded()
			}
			t.demands[d.Quota] = d
		}
		return check.GetStatuses(), err
	})
}

func (t *importTarget) Unsettled(ctx context.Context, progress func()) (map[transfer.Text][]transfer.Hex, error) {
	keys := map[transfer.Text][]transfer.Hex{}
	for d, err := range t.inbox.DeadLetters(ctx, t.consumer) {
		if err != nil {
			return nil, err
		}
		progress()
		if key := transfer.Text(d.Key); d.RedrivenAs == "" && len(d.ReplacedBy) == 0 {
			keys[key] = append(keys[key], d.Fingerprint)
		}
	}
	return keys, nil
}

func (t *importTarget) CheckQuotas() error {
	var exceeded []string
	for _, quota := range slices.Sorted(maps.Keys(t.demands)) {
		if d := t.demands[quota]; d.Needed > d.Free {
			exceeded = append(exceeded, fmt.Sprintf("%s (needs %d, has %d free)", quota, d.Needed, d.Free))
		}
	}
	if exceeded == nil {
		return nil
	}
	return importFull("the import exceeds " + strings.Join(exceeded, " and ") +
		"; raise the limit with 'kvclient settings set', or remove repeated keys from a list, because each line counts")
}

func importFull(message string) error {
	return &Error{Op: transfer.ImportOp, Code: convert.Code(kvoncev1.Code_INBOX_FULL), Outcome: NotApplied, Message: message}
}

// Insert repeats a request whose outcome is unknown, which is safe because it is idempotent.
func (t *importTarget) Insert(ctx context.Context, items []transfer.Item) ([]transfer.Decision, error) {
	return decideItems(items, func(items []*kvoncev1.InboxItem) ([]byte, error) {
		c := t.inbox.client
		cmd := engine.Command{Op: transfer.ImportOp, Opaque: len(c.config.DialOptions) == 0, Proto: &kvoncev1.Command{
			Kind: &kvoncev1.Command_ImportItems{ImportItems: &kvoncev1.ImportItems{Consumer: []byte(t.consumer), Items: items}}}}
		for {
			r, err := c.driver.WriteUnregistered(ctx, cmd)
			if err == nil {
				return r.Response.GetCommand().GetInbox().GetResult(), nil
			}
			if err.Outcome == NotApplied || ctx.Err() != nil {
				return nil, err
			}
			c.driver.Sleep(ctx, retryPause)
		}
	})
}

var importDecisions = map[kvoncev1.ImportItems_Status]transfer.Decision{
	kvoncev1.ImportItems_IMPORTED:   {},
	kvoncev1.ImportItems_FOUND:      {Found: true},
	kvoncev1.ImportItems_UNFINISHED: {Reason: inboxfile.Unfinished},
	kvoncev1.ImportItems_STOPPED:    {Reason: inboxfile.Stopped},
	kvoncev1.ImportItems_DEAD:       {Reason: inboxfile.Dead},
	kvoncev1.ImportItems_CONFLICT:   {Reason: inboxfile.Conflict},
	kvoncev1.ImportItems_TOO_LARGE:  {Reason: inboxfile.Unsupported, Detail: "its result exceeds the setting inbox_result_bytes"},
}

// decideItems sends items, and converts their statuses. An entity without a sequence decides nothing
// in a cluster, so it counts as found.
func decideItems(items []transfer.Item, send func([]*kvoncev1.InboxItem) ([]byte, error)) ([]transfer.Decision, error) {
	decisions := make([]transfer.Decision, len(items))
	sent, positions := make([]*kvoncev1.InboxItem, 0, len(items)), make([]int, 0, len(items))
	for i := range items {
		if items[i].Unapplied {
			decisions[i].Found = true
			continue
		}
		decisions[i] = transfer.Decision{Reason: inboxfile.Unsupported, Detail: "a field is too long, or contradicts another"}
		sent, positions = append(sent, itemTo(&items[i])), append(positions, i)
	}
	if len(sent) == 0 {
		return decisions, nil
	}
	statuses, err := send(sent)
	if slices.Contains(statuses, byte(kvoncev1.ImportItems_FULL)) {
		return nil, importFull("a quota has filled up since it was checked, and the next attempt names it")
	}
	for i, status := range statuses[:min(len(statuses), len(sent))] {
		if d, known := importDecisions[kvoncev1.ImportItems_Status(status)]; known {
			decisions[positions[i]] = d
		}
	}
	return decisions, err
}
