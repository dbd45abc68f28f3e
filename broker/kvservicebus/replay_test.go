package kvservicebus_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestOversizedDeadLetterLosesOnlyItsLabels(t *testing.T) {
	type sizes struct{ body, property int }
	subtests(t, map[string]sizes{"body": {256<<10 - 160, 1}, "properties": {1, 32<<10 - 70}}, func(t *testing.T, size sizes) {
		f, m, filler := newFixture(t, servicebusdriver.Entity{}), payment("a"), strings.Repeat("x", size.property)
		m.Body.Data[0], m.ApplicationProperties["one"], m.ApplicationProperties["two"] = make([]byte, size.body), filler, filler
		f.deadLetter(m)
		f.requireCounts(0, 1)
		letter := f.next(f.open(f.source().DeadLetters()))
		require.Empty(t, letter.Copy.Consumer)
		require.Equal(t, size, sizes{len(letter.Message.Body), len(letter.Message.Headers.Get("two"))})
	})
}

func TestReplayRestoresTheMessage(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{})
	f.config.Key = func(m *azservicebus.ReceivedMessage) (string, error) {
		return m.MessageID + m.EnqueuedTime.String(), nil
	}
	original := f.deliver(payment("a"))
	require.NoError(t, original.Settler.DeadLetter(f.ctx, consume.ErrInvalid))
	letter := f.next(f.open(f.source().DeadLetters()))
	require.NoError(t, letter.Invalid)
	require.Equal(t, original.Message, letter.Message)
	require.EqualValues(t, "INVALID_ARGUMENT", letter.Copy.Code)

	f.ExpireLocks()
	f.config.Key = func(m *azservicebus.ReceivedMessage) (string, error) { return fmt.Sprint(*m.SequenceNumber), nil }
	require.ErrorContains(t, f.next(f.open(f.source().DeadLetters())).Invalid, "SequenceNumber")
}

func TestReplayIgnoresTheCodeOfAnEarlierFailure(t *testing.T) {
	f, m := newFixture(t, servicebusdriver.Entity{MaxDeliveryCount: 1}), payment("a")
	m.ApplicationProperties[adapter.CodeHeader] = "CONFLICT"
	require.NoError(t, f.deliver(m).Settler.Release(f.ctx))
	require.NoError(t, f.deliver(m).Settler.DeadLetter(f.ctx, errors.New("no code")))
	replay := f.open(f.source().DeadLetters())
	for range 2 {
		require.Empty(t, f.next(replay).Copy.Code)
	}
}

func TestReplayDeliversEachExistingLetterOnce(t *testing.T) {
	const letters = 12 // more than one page
	f := newFixture(t, servicebusdriver.Entity{})
	late := f.deliver(payment("late"))
	for i := range letters {
		f.deadLetter(payment(fmt.Sprint(i)))
	}
	replay := f.open(f.source().DeadLetters())
	require.NoError(t, late.Settler.DeadLetter(f.ctx, consume.ErrInvalid))
	for i := range letters {
		if i == letters/2 {
			f.ExpireLocks()
		}
		e := f.next(replay)
		require.Equal(t, fmt.Sprint(i), e.Message.Key)
		require.NoError(t, e.Settler.Release(f.ctx))
	}
	_, err := replay.Receive(f.ctx, 1)
	require.Equal(t, io.EOF, err)
	require.NoError(t, replay.Close(f.ctx))
	f.requireCounts(0, letters+1)
	f.deadLetter(payment("last"))
	require.Equal(t, "late", f.next(f.open(f.source().DeadLetters())).Message.Key, "Close unlocks the letters")
}

// A listing can skip a partition, so the replay applies what it has found, but does not succeed.
func TestReplayOfAPartitionedEntityIsIncomplete(t *testing.T) {
	f := newFixture(t, servicebusdriver.Entity{Partition: 51})
	f.deadLetter(payment("applied"))
	f.deadLetter(payment("skipped"))
	replay := f.open(f.source().DeadLetters())
	applied, skipped := f.next(replay), f.next(replay)
	require.NoError(t, applied.Settler.Ack(f.ctx))
	_, err := replay.Receive(f.ctx, 1)
	require.NoError(t, err, "an error would interrupt the letter that is still being handled")
	require.NoError(t, skipped.Settler.Release(f.ctx))
	_, err = replay.Receive(f.ctx, 1)
	require.ErrorContains(t, err, "the replay may be incomplete, because the entity is partitioned")
	require.NoError(t, replay.Close(f.ctx))
	f.requireCounts(0, 1)
}

func TestReplayWaitsForAnotherReader(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	f := newFixture(t, servicebusdriver.Entity{LockDuration: 7 * time.Second})
	f.deadLetter(payment("removed"))
	f.deadLetter(payment("locked"))
	replay, other := f.open(f.source().DeadLetters()), f.open(f.source().DeadLetters())
	require.NoError(t, f.next(other).Settler.Ack(f.ctx))
	f.next(other)
	require.Equal(t, "locked", f.next(replay).Message.Key)
	_, err := replay.Receive(f.ctx, 1)
	require.Equal(t, io.EOF, err)
}

func TestReplayRenewsSkippedLetters(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const lock = 30 * time.Second
	f := newFixture(t, servicebusdriver.Entity{LockDuration: lock})
	f.deadLetter(payment("skipped"))
	f.deadLetter(payment("next"))
	replay := f.open(f.source().DeadLetters())
	require.NoError(t, f.next(replay).Settler.Release(f.ctx))
	f.Inject(servicebusdriver.Renew, servicebusdriver.Throttle) // The test fails without a renewal.
	time.Sleep(lock / 2)
	require.Equal(t, "next", f.next(replay).Message.Key)
}
