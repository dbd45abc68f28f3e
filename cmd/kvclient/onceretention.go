package main

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/capacity"
)

// oldSuccess is the age beyond which a skipped run suggests a key that repeats, such as the day of
// the month.
const oldSuccess = 14 * 24 * time.Hour

// extendRetention makes the job's keys last for ten years, unless its retention was declared or is
// already longer. It must follow Consumer.Begin, which creates the consumer: a job's role cannot
// read the cluster's default retention in any other way.
func (j *job) extendRetention(ctx context.Context, inbox client.Inbox) error {
	settings, err := inbox.Consumer(ctx, j.name)
	if err != nil {
		return fmt.Errorf("cannot read the job's retention: %w", err)
	}
	if settings.Declared || settings.Retention >= capacity.JobRetention {
		return nil
	}
	_, err = inbox.DeclareConsumer(ctx, j.name, client.Spans{Retention: capacity.JobRetention})
	if err != nil {
		return fmt.Errorf("cannot extend the job's retention: %w", err)
	}
	return nil
}

// skip reports a run that has already succeeded. It returns no error, because the run is done
// whatever happens here.
func (j *job) skip(ctx context.Context, inbox client.Inbox) {
	// The job may never be granted again, as with a migration whose key another client has recorded.
	if err := j.extendRetention(ctx, inbox); err != nil {
		j.app.hint("warning: %v", err)
	}
	record, err := inbox.Message(ctx, j.name, j.key)
	if err != nil {
		j.app.hint("warning: cannot read when the run succeeded: %v", err)
	}
	switch succeeded := completionTime(&record); {
	case time.Since(succeeded) > oldSuccess:
		// No flag hides this, because a key that repeats would otherwise stop the job unnoticed.
		_, _ = fmt.Fprintf(j.app.stderr, "kvclient: skipped: %s %s has already succeeded, on %s; a new run needs a new KEY\n",
			quoted(j.name), quoted(j.key), succeeded.UTC().Format(time.DateOnly))
	case !j.quiet:
		j.app.hint("skipped: %s %s has already succeeded", quoted(j.name), quoted(j.key))
	}
}

// completionTime returns when a run succeeded. Records of early feature levels have only an age.
func completionTime(record *client.MessageRecord) time.Time {
	if record.Since.IsZero() {
		return time.Now().Add(-record.Age)
	}
	return record.Since
}
