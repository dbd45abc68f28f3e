package kvnats

import (
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

var errRejected = errors.New("rejected")

func (f fixture) deadLetter(sequence uint64) *jetstream.RawStreamMsg {
	letter, err := f.dead.GetMsg(f.t.Context(), sequence)
	require.NoError(f.t, err)
	return letter
}

func TestDeadLetterDisablesServerHeaders(t *testing.T) {
	f := newFixture(t, func(s *setup) { s.stream.AllowRollup, s.dead.AllowRollup = true, true })
	_, err := f.JetStream.Publish(t.Context(), f.DeadLetterSubject, []byte("earlier"), jetstream.WithMsgID("1"))
	require.NoError(t, err)
	f.publish("\x00\xff\r\n", nats.Header{
		"Nats-Msg-Id": {"1"}, "Nats-Expected-Stream": {"orders"}, "Nats-Expected-Last-Sequence": {"0"},
		"Nats-Rollup": {"all"}, "tags": {"a", "b"},
	})
	require.NoError(t, f.receiveOne(f.open(), 1).Settler.DeadLetter(t.Context(), errors.New("two\nlines")))

	require.Equal(t, "earlier", string(f.deadLetter(1).Data))
	require.Equal(t, "\x00\xff\r\n", string(f.deadLetter(2).Data))
	header := f.deadLetter(2).Header
	require.NotEmpty(t, header.Get("kvonce-timestamp"))
	header.Del("kvonce-timestamp")
	require.Equal(t, nats.Header{
		"Orig-Msg-Id": {"1"}, "Orig-Expected-Stream": {"orders"}, "Orig-Expected-Last-Sequence": {"0"},
		"Orig-Rollup": {"all"}, "tags": {"a", "b"},
		"kvonce-subject": {"orders"}, "kvonce-consumer": {"debits"}, "kvonce-reason": {"two lines"},
		"kvonce-sequence": {"1"}, "kvonce-source": {"orders/" + f.Consumer},
	}, header)
}

func TestDeadLetterOmitsLabelsThatDoNotFit(t *testing.T) {
	large := nats.Header{"large": {strings.Repeat("h", 65_510)}}
	for name, test := range map[string]struct {
		bodySize     int
		maxMsgSize   int32
		header, want nats.Header
	}{
		"server payload limit": {bodySize: 1 << 20},
		"stream message limit": {bodySize: 950, maxMsgSize: 1000, want: nats.Header{subjectHeader: {"orders"}}},
		"header limit":         {bodySize: 1, header: large, want: large},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, func(s *setup) { s.dead.MaxMsgSize = test.maxMsgSize })
			f.publish(strings.Repeat("b", test.bodySize), test.header)
			require.NoError(t, f.receiveOne(f.open(), 1).Settler.DeadLetter(t.Context(), errRejected))
			letter := f.deadLetter(1)
			require.Equal(t, test.bodySize, len(letter.Data))
			require.Equal(t, test.want, letter.Header)
		})
	}
}

func TestDeadLetterFailsUnlessTheCopyIsStored(t *testing.T) {
	f := newFixture(t, func(s *setup) { s.dead.MaxMsgs, s.dead.Discard = 1, jetstream.DiscardNew })
	f.publish("body", nil)
	settler := f.receiveOne(f.open(), 1).Settler
	require.NoError(t, settler.DeadLetter(t.Context(), errRejected))
	require.ErrorContains(t, settler.DeadLetter(t.Context(), errRejected), "maximum messages exceeded")
	require.NoError(t, f.JetStream.DeleteStream(t.Context(), f.DeadLetterSubject))
	require.ErrorIs(t, settler.DeadLetter(t.Context(), errRejected), jetstream.ErrNoStreamResponse)

	backlog, err := f.Backlog(t.Context())
	require.NoError(t, err)
	require.Equal(t, 1, backlog)
}
