package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

type messageSeq = iter.Seq2[client.MessageRecord, error]

// sentWithKey selects the requests whose caller sent the key. Several callers may have used it.
func sentWithKey(all messageSeq, key string) messageSeq {
	if unquoted, err := idempotencykey.Parse(http.Header{"Idempotency-Key": {key}}); err == nil {
		key = unquoted
	}
	suffix := requestkey.Suffix(key)
	return func(yield func(client.MessageRecord, error) bool) {
		for m, err := range all {
			if err != nil || m.Key == key || strings.HasSuffix(m.Key, suffix) {
				if !yield(m, err) {
					return
				}
			}
		}
	}
}

// hintIfService explains a key that was not found, if the consumer has uncertain HTTP requests.
func (a *app) hintIfService(ctx context.Context, x client.Inbox, consumer string, options []client.ReadOption) {
	options = append(options, client.Limit(1))
	for m, err := range x.FindMessages(ctx, consumer, client.MessageUncertain, client.InboxFilter{}, options...) {
		if err == nil && requestkey.Matches(m.Key) {
			a.hint("to find a request by its caller's key, run 'kvclient inbox list %s --idempotency-key KEY'", quoted(consumer))
		}
	}
}

var inboxCloseRequestsCommand = &command{
	name: "inbox close-requests", args: "SERVICE", minArgs: 1, maxArgs: 1,
	summary: "Free the memory of HTTP requests that their callers no longer retry.",
	details: "Completes the middleware's requests in state released with a stored 410 response, so that they\n" +
		"never run. Webhooks and other messages are skipped. The command can be interrupted and repeated.\n" +
		"It needs the permission --write-messages for the service.",
	examples: "kvclient inbox close-requests orders --older-than 24h --dry-run\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var r requestCloser
		fs.DurationVar(&r.minAge, "older-than", 0, "only requests that first arrived at least this long ago (required)")
		fs.BoolVar(&r.includeUnverified, "include-unverified", false, "also close requests whose record does not rule out a side effect")
		fs.BoolVar(&r.dryRun, "dry-run", false, "count the requests, and change nothing")
		return func(ctx context.Context, a *app, args []string) error {
			if !fs.Changed("older-than") || r.minAge < 0 {
				return usagef("--older-than must say for how long callers retry, such as 24h")
			}
			if err := requireNames(args); err != nil {
				return err
			}
			run := func(ctx context.Context, c *client.Client) error { return r.run(ctx, a, c, args[0]) }
			return a.withClient(ctx, run, client.WithTTL(0))
		}
	},
}

// closedResponse is in the middleware's stored format, which all languages and versions replay. It
// is not JSON, because it bypasses the service's error format, and clients such as stripe-node take
// unfamiliar JSON for a success.
var closedResponse = fmt.Appendf(nil, "HTTP/1.1 410 Gone\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s",
	len(closedText), closedText)

const (
	closedText     = "an operator has closed the request; check whether it took effect before you send it with a new key\n"
	closeBatchSize = 500
)

// requestCloser holds the flags and the counts of "inbox close-requests".
type requestCloser struct {
	minAge                    time.Duration
	dryRun, includeUnverified bool
	closed, skipped           int
	unverified                int // the part of skipped that includeUnverified would close
}

func (r *requestCloser) run(ctx context.Context, a *app, c *client.Client, service string) error {
	settings, err := c.Inbox().Consumer(ctx, service)
	if err != nil {
		return err
	}
	if settings.ResultRetention < settings.Retention {
		return failure("", client.CodeRefused, client.NotApplied, "this consumer retains results for less time than keys, "+
			"so once a closed request's stored 410 response has expired, a retry would be "+
			"reported as applied; first run 'kvclient inbox consumer %s --result-retention %v'", quoted(service), settings.Retention)
	}
	all := c.Inbox().FindMessages(ctx, service, client.MessageReleased, client.InboxFilter{}, client.OnPage(a.watchdog.Renew))
	if err := r.closeAll(ctx, c.Consumer(service), all); err != nil {
		if r.closed > 0 {
			a.hint("the command did not finish; repeat it to do the rest")
		}
		return err
	}
	if r.unverified > 0 {
		a.hint("the records of %d skipped requests do not rule out a side effect; if the service is not rerunnable, "+
			"or you have checked them, add --include-unverified", r.unverified)
	}
	if a.output == "json" {
		return a.json(fields{"closed": r.closed, "skipped": r.skipped, "unverified": r.unverified, "dry_run": r.dryRun})
	}
	verb := "closed"
	if r.dryRun {
		verb = "would be closed"
	}
	a.printf("%d %s, %d skipped\n", r.closed, verb, r.skipped)
	return nil
}

func (r *requestCloser) closeAll(ctx context.Context, service *client.Consumer, all messageSeq) error {
	var batch []client.BatchItem
	for m, err := range all {
		switch {
		case err != nil:
			return err
		case m.Known < r.minAge || m.Stopped || !requestkey.Matches(m.Key):
			r.skipped++
		case !r.includeUnverified && !didNothing(&m):
			r.skipped++
			r.unverified++
		case r.dryRun:
			r.closed++
		default:
			message := client.Message{Key: m.Key, Fingerprint: m.Fingerprint}
			batch = append(batch, client.BatchItem{Message: message, Result: closedResponse})
		}
		if len(batch) == closeBatchSize {
			if err := r.closeBatch(ctx, service, batch); err != nil {
				return err
			}
			batch = nil
		}
	}
	return r.closeBatch(ctx, service, batch)
}

// didNothing reports whether a released request's only attempt was a refusal. Only the error text
// tells: External and MaybeSent are false after a refusal, after "resolve --not-applied", and after
// a rerunnable handler's failure alike.
func didNothing(m *client.MessageRecord) bool {
	return m.Attempts == 1 && requestkey.IsRefusal(m.LastError)
}

// closeBatch delivers the requests as a retry would. The cluster therefore leaves out any that has
// started, finished or become uncertain since it was listed.
func (r *requestCloser) closeBatch(ctx context.Context, service *client.Consumer, batch []client.BatchItem) (err error) {
	for _, result := range service.ProcessBatch(ctx, batch) {
		switch {
		case result.Receipt.Duplicate, errors.Is(result.Err, client.ErrInProgress), errors.Is(result.Err, client.ErrUncertain):
			r.skipped++
		case result.Err == nil:
			r.closed++
		default:
			err = cmp.Or(err, result.Err)
		}
	}
	return err
}
