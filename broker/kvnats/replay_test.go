package kvnats

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func (f fixture) addLetter(subject, body string) {
	_, err := f.JetStream.Publish(f.t.Context(), subject, []byte(body))
	require.NoError(f.t, err)
}

func (f fixture) openReplay() client.Source {
	ctx, cancel := context.WithTimeout(f.t.Context(), waitTimeout)
	defer cancel()
	source := NewSource(f.Config).DeadLetters()
	require.NoError(f.t, source.Open(ctx, client.SourceConfig{Consumer: "debits"}))
	return source
}

// replay calls settle for each dead letter, and returns their bodies.
func (f fixture) replay(settle func(client.Envelope)) (bodies []string) {
	source := f.openReplay()
	for {
		envelopes, err := f.poll(source, 10)
		if err == io.EOF {
			require.NoError(f.t, source.Close(f.t.Context()))
			return bodies
		}
		require.NoError(f.t, err)
		for _, e := range envelopes {
			bodies = append(bodies, string(e.Message.Body))
			settle(e)
		}
	}
}

func (f fixture) remove(e client.Envelope) { require.NoError(f.t, e.Settler.Ack(f.t.Context())) }

func TestReplayRestoresMessages(t *testing.T) {
	t.Parallel()
	var seen *jetstream.MsgMetadata
	f := newFixture(t, func(s *setup) {
		s.dead.AllowDirect = true
		s.config.Key = func(m jetstream.Msg) (key string, err error) {
			seen, err = m.Metadata()
			return m.Subject() + "/" + m.Headers().Get(jetstream.MsgIDHeader), err
		}
	})
	f.addLetter(f.DeadLetterSubject, "without labels")
	f.publish("body", nats.Header{"Nats-Msg-Id": {"7"}, "tags": {"a", "b"}})
	original := f.receiveOne(f.open(), 1)
	published := seen.Timestamp
	require.NoError(t, original.Settler.DeadLetter(t.Context(), errRejected))

	source := f.openReplay()
	unlabeled, restored := f.receiveOne(source, 1), f.receiveOne(source, 1)
	require.ErrorIs(t, unlabeled.Invalid, errNoMetadata)
	require.Equal(t, client.DeadLetterCopy{Time: f.deadLetter(1).Time, ID: "stream orders-dead, sequence 1"}, unlabeled.Copy)
	require.NoError(t, restored.Invalid)
	require.Equal(t, original.Message, restored.Message)
	require.Equal(t, "debits", restored.Copy.Consumer)
	require.Equal(t, "rejected", restored.Copy.Reason)
	require.True(t, published.Equal(restored.Copy.Time))
	require.EqualValues(t, 1, seen.Sequence.Stream)
}

func TestLetterFromAnotherSourceIsAnotherConsumers(t *testing.T) {
	t.Parallel()
	f := newFixture(t, defaults)
	f.publish("body", nil)
	require.NoError(t, f.receiveOne(f.open(), 1).Settler.DeadLetter(t.Context(), errRejected))
	own := f.Config
	for _, other := range [][2]string{{"refunds", own.Consumer}, {own.Stream, "refunds"}} {
		f.Stream, f.Consumer = other[0], other[1]
		require.Equal(t, "debits on source orders/"+own.Consumer, f.receiveOne(f.openReplay(), 1).Copy.Consumer)
	}
}

func TestAckOfALetterThatIsAlreadyGone(t *testing.T) {
	t.Parallel()
	f := newFixture(t, defaults)
	f.addLetter(f.DeadLetterSubject, "a")
	letter := f.receiveOne(f.openReplay(), 1)
	require.Equal(t, []string{"a"}, f.replay(f.remove))
	f.remove(letter)
	require.NoError(t, f.JetStream.DeleteStream(t.Context(), f.DeadLetterSubject))
	require.Error(t, letter.Settler.Ack(t.Context()))
}

func TestReplayInventsNoEntity(t *testing.T) {
	r := &replaySource{config: Config{
		Key: func(jetstream.Msg) (string, error) { return "key", nil },
		Prepare: func(msg jetstream.Msg, m *client.Message) error {
			m.Entity = msg.Subject()
			if metadata, err := msg.Metadata(); err == nil {
				m.Sequence = metadata.Sequence.Stream
			}
			return nil
		},
	}}
	letter := &jetstream.RawStreamMsg{Subject: "dead", Header: nats.Header{}}
	require.ErrorContains(t, r.envelope(letter).Invalid, "original subject")
	letter.Header.Set(subjectHeader, "orders")
	require.ErrorContains(t, r.envelope(letter).Invalid, "original metadata")
	letter.Header.Set(sequenceHeader, "7")
	letter.Header.Set(timestampHeader, "2024-01-01T00:00:00Z")
	require.NoError(t, r.envelope(letter).Invalid)
}

func TestRestoreALetterFromRelease030(t *testing.T) {
	letter := &jetstream.RawStreamMsg{Subject: "dead", Time: time.Unix(1700000000, 0), Header: nats.Header{
		"kvonce-subject": {"orders"}, "kvonce-consumer": {"debits"}, "kvonce-reason": {"bad"},
		"Orig-Msg-Id": {"7"}, "Orig-Customer": {"alice"},
	}}
	require.Equal(t, &restoredMsg{subject: "orders", header: nats.Header{
		"Nats-Msg-Id": {"7"}, "Orig-Customer": {"alice"}, "Nats-Customer": {"alice"},
	}}, Config{}.restore(letter))
	require.Equal(t, letter.Time, publishTime(letter))
}

func TestReplayReadsItsSubjectUpToTheInitialEnd(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change func(*jetstream.StreamConfig)
		left   []string
	}{
		"limits":      {func(*jetstream.StreamConfig) {}, []string{"b", "late"}},
		"work queue":  {func(c *jetstream.StreamConfig) { c.Retention = jetstream.WorkQueuePolicy }, []string{"b", "late"}},
		"deny delete": {func(c *jetstream.StreamConfig) { c.DenyDelete = true }, []string{"a", "b", "c", "late"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, func(s *setup) {
				s.dead.Subjects = append(s.dead.Subjects, "other")
				test.change(&s.dead)
			})
			require.Empty(t, f.replay(f.remove))
			for _, body := range []string{"a", "b", "c"} {
				f.addLetter(f.DeadLetterSubject, body)
				f.addLetter("other", "not for this consumer")
			}
			require.Equal(t, []string{"a", "b", "c"}, f.replay(func(e client.Envelope) {
				if string(e.Message.Body) == "b" {
					f.addLetter(f.DeadLetterSubject, "late")
					require.NoError(t, e.Settler.Release(t.Context()))
				} else {
					f.remove(e)
				}
			}))
			require.Equal(t, test.left, f.replay(f.remove))
			require.Equal(t, "other", f.deadLetter(2).Subject)
		})
	}
}

// withShortTimeout returns a fixture whose requests time out quickly.
func (f fixture) withShortTimeout() fixture {
	js, err := jetstream.New(f.JetStream.Conn(), jetstream.WithDefaultTimeout(200*time.Millisecond))
	require.NoError(f.t, err)
	q := *f.queue
	q.JetStream, f.queue = js, &q
	return f
}

func TestReplaySurvivesAServerRestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t, defaults)
	for _, body := range []string{"a", "b", "c"} {
		f.addLetter(f.DeadLetterSubject, body)
	}
	source := f.withShortTimeout().openReplay()
	f.receiveOne(source, 1)
	f.server.Restart()
	require.Equal(t, "b", string(f.receiveOne(source, 1).Message.Body))

	require.NoError(t, f.JetStream.DeleteStream(t.Context(), f.DeadLetterSubject))
	_, err := f.poll(source, 1)
	require.ErrorContains(t, err, "stream not found")
}

func TestReplayReportsMissingPermissions(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	config := filepath.Join(t.TempDir(), "nats.conf")
	require.NoError(t, os.WriteFile(config, []byte(`
		no_auth_user: worker
		authorization { users: [{user: admin, password: admin}, {user: worker, password: worker, permissions: {publish: {deny: [
			"$JS.API.STREAM.MSG.GET.unreadable-dead", "$JS.API.STREAM.MSG.DELETE.undeletable-dead"
		]}}}] }`), 0o600))
	server := brokerserver.StartNATS(t, "-c", config)
	js := server.Connect(t)
	open := func(name string) (fixture, client.Source) {
		f := fixture{queue: newQueue(t, js, name, defaults), t: t}
		f.addLetter(f.DeadLetterSubject, "a")
		return f, f.withShortTimeout().openReplay()
	}

	f, source := open("unreadable")
	_, err := f.poll(source, 1)
	require.ErrorContains(t, err, "MSG.GET.unreadable-dead")

	f, source = open("undeletable")
	letter := f.receiveOne(source, 1)
	_, err = f.poll(source, 1)
	require.Equal(t, io.EOF, err)
	require.Eventually(t, func() bool {
		return errors.Is(letter.Settler.Ack(t.Context()), nats.ErrPermissionViolation)
	}, waitTimeout, time.Millisecond)
	_, err = f.poll(source, 1)
	require.ErrorContains(t, err, "MSG.DELETE.undeletable-dead")

	f.JetStream, err = brokerserver.DialNATS("nats://admin:admin@" + server.Addr)
	require.NoError(t, err)
	defer f.JetStream.Conn().Close()
	require.Equal(t, []string{"a"}, f.replay(f.remove))
	require.Empty(t, f.replay(f.remove))
}
