package integration

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func (b *bank) findInOutboxRunbook(marker, pattern string) string {
	match := regexp.MustCompile(pattern).FindStringSubmatch(doctest.Blocks(b.t, "docs/operations/outbox.md", marker)[0].Text)
	require.NotNil(b.t, match, pattern)
	return match[1]
}

// outboxRunbook returns the statement whose comment starts with the text.
func (b *bank) outboxRunbook(text, id string) string {
	return strings.NewReplacer("NOW_MS", b.findInOutboxRunbook("outbox-now", string(b.Dialect)+":(.*)"), "NAME", "events",
		"EVENT_ID", id, "OLD_TOPIC", "payments", "NEW_TOPIC", "paid", "TOPIC", "payments").
		Replace(b.findInOutboxRunbook("outbox-runbook", "-- "+text+".*([^;]*)"))
}

func TestOutboxRunbookAddsTheIndex(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var log lockedbuffer.Buffer
		outbox := b.openOutbox(sqloutbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		statement := strings.TrimSpace(b.findInOutboxRunbook("outbox-index", string(b.Dialect)+":(.*)"))
		b.dropLapIndex()
		b.add(outbox, "before")
		require.Equal(t, []string{"before"}, b.drain(outbox))
		b.exec(strings.Split(statement, "; ")...)
		b.add(outbox, "after")
		require.Equal(t, []string{"after"}, b.drain(outbox))
		require.Equal(t, 1, strings.Count(log.String(), statement), "only the first relay warns")
	})
}

func TestOutboxRunbookRetriesAtOnce(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.add(outbox, "a/0", "a/1")
		b.exec("UPDATE kvonce_outbox_events SET failures = 9, retry_at = 2 * created_at WHERE event_key = 'a/0'",
			b.outboxRunbook("Retry", ""))
		require.Equal(t, []string{"a/0", "a/1"}, b.drain(outbox))
	})
}

func TestOutboxRunbook(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.add(outbox, "a/bad", "a/next", "b/bad")
		b.exec("UPDATE kvonce_outbox_events SET created_at = created_at - 3100000")
		require.Regexp(t, `^events 3 3\d{3}\b`, strings.Join(b.table(b.outboxRunbook("Show each", ""))[0], " "))
		require.Empty(t, b.table(b.outboxRunbook("Show the active", "")))
		d := destination{before: func(_ context.Context, e sqloutbox.Event) error {
			if strings.HasSuffix(e.Key, "bad") && e.Topic != "paid" {
				return errors.New("wrong topic")
			}
			return nil
		}}
		b.relay(outbox, d.publish)
		b.awaitStatus(outbox, 3, 2)
		b.await("the relay's row", func() bool { return len(b.table(b.outboxRunbook("Show the active", ""))) == 1 })

		failing := b.table(b.outboxRunbook("List the failing", ""))
		for _, row := range failing {
			require.Equal(t, "wrong topic", row[6])
			b.exec(b.outboxRunbook("Park", row[0]))
		}
		b.awaitStatus(outbox, 0, 0)
		require.Empty(t, b.table(b.outboxRunbook("Show each", "")), "parked events must not cause an alert")
		require.Len(t, b.table(b.outboxRunbook("List the parked", "")), 2)
		b.exec(b.outboxRunbook("Delete", failing[0][0]), b.outboxRunbook("Publish", failing[1][0]), b.outboxRunbook("Correct", ""))
		b.awaitStatus(outbox, 0, 0)
		require.Equal(t, []string{"a/next", "b/bad"}, d.keys())
		require.Zero(t, b.number("SELECT COUNT(*) FROM kvonce_outbox_events"))
	})
}
