package kvsqs

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func onBothQueueTypes(t *testing.T, test func(*testing.T, *model)) {
	for name, fifo := range map[string]bool{"standard": false, "FIFO": true} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, newModel(fifo)) }) })
	}
}

func (m *model) openReplay(t *testing.T) client.Source {
	return open(t, NewSource(m.config()).DeadLetters())
}

// readToEnd acknowledges each dead letter, unless its body starts with "skip". It returns them with
// the error that ended the replay.
func readToEnd(t *testing.T, source client.Source, limit int) (delivered []client.Envelope, err error) {
	for deadline := time.Now().Add(time.Hour); err == nil; {
		require.True(t, time.Now().Before(deadline), "the replay does not end")
		var envelopes []client.Envelope
		envelopes, err = source.Receive(t.Context(), limit)
		require.LessOrEqual(t, len(envelopes), limit)
		for _, e := range envelopes {
			if strings.HasPrefix(string(e.Message.Body), "skip") {
				require.NoError(t, e.Settler.Release(t.Context()))
			} else {
				require.NoError(t, e.Settler.Ack(t.Context()))
			}
		}
		delivered = append(delivered, envelopes...)
	}
	return delivered, err
}

func sortedKeys(envelopes []client.Envelope) (keys []string) {
	for _, e := range envelopes {
		keys = append(keys, e.Message.Key)
	}
	slices.Sort(keys)
	return keys
}

func (m *model) requireVisibleDeadLetters(t *testing.T, want ...string) {
	t.Helper()
	left, hidden := m.bodies(m.dead)
	require.ElementsMatch(t, want, left)
	require.Zero(t, hidden)
}

func TestReplayDeliversEachCopyOnceAndLeavesTheSkippedOnes(t *testing.T) {
	for _, limit := range []int{3, 64} {
		onBothQueueTypes(t, func(t *testing.T, m *model) {
			var skipped []string
			for i := range 27 { // 9 skipped copies in each of 2 groups
				skipped = append(skipped, fmt.Sprint("skip", i))
				m.put(m.dead, []string{"a", "b", strconv.Itoa(i)}[i%3], skipped[i])
			}
			for i := range 6 {
				m.put(m.dead, []string{"a", "b", "26"}[i%3], fmt.Sprint("good", i))
			}
			all, _ := m.bodies(m.dead)
			delivered, err := readToEnd(t, m.openReplay(t), limit)
			require.Equal(t, io.EOF, err)
			require.Equal(t, all, sortedKeys(delivered))
			m.requireVisibleDeadLetters(t, skipped...)
		})
	}
}

func TestReplayEndsAtItsStartWhateverTheLocalClockShows(t *testing.T) {
	for _, skew := range []time.Duration{-time.Minute - 700*time.Millisecond, time.Minute + 300*time.Millisecond} {
		onBothQueueTypes(t, func(t *testing.T, m *model) {
			m.skew = skew
			m.put(m.dead, "a", "skip")
			source := m.openReplay(t)
			m.put(m.dead, "b", "later")
			require.NoError(t, receiveAtLeast(t, source, 1)[0].Settler.Release(t.Context()))
			_, err := source.Receive(t.Context(), 10)
			require.NoError(t, err)
			m.put(m.dead, "a", "behind a held copy")
			delivered, err := readToEnd(t, source, 10)
			require.Equal(t, io.EOF, err)
			require.Empty(t, delivered)
			m.requireVisibleDeadLetters(t, "skip", "later", "behind a held copy")
		})
	}
}

// fillGroup adds labeled dead letters to one group: some to skip, and then one to apply.
func (m *model) fillGroup(group string, skipped int) {
	labels := []string{"kvonce-consumer", "debits", originalTimeAttribute, m.timestamp()}
	for i := range skipped {
		m.put(m.dead, group, fmt.Sprint("skip", i), labels...)
	}
	m.put(m.dead, group, "behind", labels...)
}

func (m *model) openRequeuingReplay(t *testing.T) client.Source {
	config := m.config()
	config.RequeueSkipped = true
	return open(t, NewSource(config).DeadLetters())
}

func TestReplayPassesSkippedCopiesAndKeepsTheirOrderAndAge(t *testing.T) {
	byGroup := func(envelopes []client.Envelope) map[string][]any {
		groups := map[string][]any{}
		for _, e := range envelopes {
			if e.Copy.ID = ""; e.Message.Key != "behind" {
				groups[e.OrderKey] = append(groups[e.OrderKey], e.Message, e.Copy)
			}
		}
		return groups
	}
	synctest.Test(t, func(t *testing.T) {
		m := newModel(true)
		m.fillGroup("alice", 10)
		m.fillGroup("bob", 23)
		time.Sleep(time.Hour)
		first, err := readToEnd(t, m.openRequeuingReplay(t), 10)
		require.Equal(t, io.EOF, err)
		require.Len(t, first, 35)
		second, err := readToEnd(t, m.openRequeuingReplay(t), 3)
		require.Equal(t, io.EOF, err)
		require.Len(t, second, 33)
		require.Equal(t, byGroup(first), byGroup(second))
		m.requireVisibleDeadLetters(t, sortedKeys(second)...)
	})
}

func TestReplayDoesNotRequeueByDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel(true)
		m.fillGroup("alice", 10)
		before, _ := m.bodies(m.dead)
		_, err := readToEnd(t, m.openReplay(t), 10)
		require.ErrorContains(t, err, "Config.RequeueSkipped")
		m.requireVisibleDeadLetters(t, before...)
	})
}

func TestReplayKeepsTheCopiesThatItCannotRequeue(t *testing.T) {
	for _, denied := range []string{"SendMessage", "DeleteMessage"} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(true)
			m.fillGroup("alice", 10)
			all, _ := m.bodies(m.dead)
			m.reject = func(action string) string { return map[string]string{denied: "AccessDenied"}[action] }
			source := m.openRequeuingReplay(t)
			_, err := readToEnd(t, source, 10)
			require.ErrorContains(t, err, "sqs:"+denied)
			require.NoError(t, source.Close(t.Context()))
			left, hidden := m.bodies(m.dead)
			require.Equal(t, all, slices.Compact(left))
			require.Zero(t, hidden)
		})
	}
}

func TestReplayReportsABlockedGroupUntilItIsCleared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel(true)
		first := m.put(m.dead, "alice", "skip")
		for range 9 {
			m.put(m.dead, "alice", "skip")
		}
		m.put(m.dead, "alice", "behind")
		m.put(m.dead, "bob", "reachable")
		for _, count := range []*int{nil, new(0)} {
			m.dead.staleCount = count
			_, err := readToEnd(t, m.openRequeuingReplay(t), 10)
			require.ErrorContains(t, err, "the replay is incomplete")
			require.ErrorContains(t, err, `["alice"]`)
			m.requireVisibleDeadLetters(t, append(slices.Repeat([]string{"skip"}, 10), "behind")...)
		}
		m.dead.remove(first)
		delivered, err := readToEnd(t, m.openReplay(t), 10)
		require.Equal(t, io.EOF, err)
		require.Contains(t, sortedKeys(delivered), "behind")
	})
}

func TestReplayWaitsForHiddenCopiesAndThenReportsThem(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		skipped := m.put(m.dead, "a", "skip")
		m.put(m.dead, "b", "left by a crash").hiddenUntil = time.Now().Add(replayVisibility)
		elsewhere := m.put(m.dead, "c", "held by another reader")
		elsewhere.hiddenUntil = time.Now().Add(time.Hour)
		delivered, err := readToEnd(t, m.openReplay(t), 10)
		require.ErrorContains(t, err, `about 1 dead letters in queue "dead" were not reached`)
		require.Equal(t, []string{"left by a crash", "skip"}, sortedKeys(delivered))
		require.LessOrEqual(t, skipped.receives, 3, "a skipped copy stays hidden")

		elsewhere.hiddenUntil = time.Time{}
		_, err = readToEnd(t, m.openReplay(t), 10)
		require.Equal(t, io.EOF, err)
		m.requireVisibleDeadLetters(t, "skip")
	})
}

func TestInterruptedReplayLeavesCopiesVisible(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		m.put(m.dead, "a", "skipped")
		m.put(m.dead, "a", "not deleted")
		source := m.openReplay(t)
		envelopes := receiveAtLeast(t, source, 2)
		require.NoError(t, envelopes[0].Settler.Release(t.Context()))
		m.reject = func(action string) string { return map[string]string{"DeleteMessage": "AccessDenied"}[action] }
		require.ErrorContains(t, envelopes[1].Settler.Ack(t.Context()), "AccessDenied")
		require.NoError(t, source.Close(t.Context()))
		m.requireVisibleDeadLetters(t, "skipped", "not deleted")
	})
}

func TestReplayRestoresTheOriginalMessage(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		var seen types.Message
		config := m.config()
		config.Prepare = func(native types.Message, _ *client.Message) error { seen = native; return nil }
		source, published := open(t, NewSource(config)), time.Now()
		m.put(m.source, "alice", "body", "type", "refund")
		time.Sleep(time.Hour)
		first := receiveAtLeast(t, source, 1)[0]
		original := seen
		require.NoError(t, first.Settler.DeadLetter(t.Context(), errors.New("poison")))

		replayed := receiveAtLeast(t, open(t, NewSource(config).DeadLetters()), 1)[0]
		require.Equal(t, first.Message, replayed.Message)
		require.Equal(t, first.OrderKey, replayed.OrderKey)
		require.Equal(t, client.DeadLetterCopy{
			Consumer: "debits", Reason: "poison", Time: time.UnixMilli(published.UnixMilli()), ID: "dead1",
		}, replayed.Copy)
		require.Equal(t, original.MessageAttributes, seen.MessageAttributes)
		delete(original.Attributes, "SequenceNumber")
		delete(original.Attributes, firstReceiveAttribute)
		require.Equal(t, original.Attributes, seen.Attributes)
		require.Empty(t, *seen.MessageId)
	})
}

func TestReplayDescribesCopiesOfEveryOrigin(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		start := time.Now()
		m.source.maxReceiveCount = 1
		m.put(m.source, "a", "moved by the redrive policy")
		source := open(t, NewSource(m.config()))
		receiveAtLeast(t, source, 1)
		m.put(m.dead, "b", "from 0.3.0", "kvonce-consumer", "debits", "kvonce-reason", "poison", originalIDAttribute, "order-1")
		m.put(m.dead, "c", "without labels")
		m.put(m.dead, "d", "of another consumer", "kvonce-consumer", "mail")
		m.put(m.dead, "e", "of another queue", "kvonce-consumer", "debits", queueAttribute, "refunds")
		m.put(m.dead, "f", "moved from another queue").Attributes[redriveSourceAttribute] = "arn:refunds"
		time.Sleep(time.Hour)
		_, err := source.Receive(t.Context(), 1)
		require.NoError(t, err)

		config := m.config()
		config.Key = func(m types.Message) (string, error) { return m.Attributes[deduplicationAttribute], nil }
		delivered, err := readToEnd(t, open(t, NewSource(config).DeadLetters()), 10)
		require.Equal(t, io.EOF, err)
		got := map[string][2]string{}
		for _, e := range delivered {
			got[string(e.Message.Body)] = [2]string{e.Copy.Consumer, e.Message.Key}
			require.WithinDuration(t, start, e.Copy.Time, time.Second)
		}
		require.Equal(t, map[string][2]string{
			"moved by the redrive policy": {}, "from 0.3.0": {"debits", "order-1"}, "without labels": {},
			"of another consumer": {"mail"}, "of another queue": {"debits on queue refunds"},
			"moved from another queue": {"the consumer of queue arn:refunds"},
		}, got)
	})
}

func TestReplayInventsNoKey(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		m.put(m.dead, "a", "skip", "kvonce-consumer", "debits")
		for field, unknown := range map[string]bool{
			"MessageId": true, sentAttribute: true, "SenderId": true, groupAttribute: false,
			deduplicationAttribute: m.source.fifo, "SequenceNumber": m.source.fifo,
		} {
			config := m.config()
			config.Key = func(m types.Message) (string, error) {
				if field == "MessageId" {
					return "p-" + *m.MessageId, nil
				}
				return "p-" + m.Attributes[field], nil
			}
			source := open(t, NewSource(config).DeadLetters())
			e := receiveAtLeast(t, source, 1)[0]
			if unknown {
				require.ErrorContains(t, e.Invalid, "original "+field)
			} else {
				require.NoError(t, e.Invalid)
			}
			require.Empty(t, e.Copy.Reason)
			require.NoError(t, e.Settler.Release(t.Context()))
			require.NoError(t, source.Close(t.Context()))
		}
	})
}

func TestReasonOfAnEarlierFailureIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel(false)
		moved := m.put(m.dead, "a", "body", "kvonce-consumer", "debits", "kvonce-reason", "earlier")
		moved.Attributes[redriveSourceAttribute] = modelARN + "source"
		require.Empty(t, receiveAtLeast(t, m.openReplay(t), 1)[0].Copy.Reason)
	})
}

func TestReplayStopsIfDeletingIsDenied(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		m.put(m.dead, "a", "body")
		m.reject = func(action string) string { return map[string]string{"DeleteMessage": "AccessDenied"}[action] }
		source := m.openReplay(t)
		require.ErrorContains(t, receiveAtLeast(t, source, 1)[0].Settler.Ack(t.Context()), "AccessDenied")
		_, err := readToEnd(t, source, 10)
		require.ErrorContains(t, err, "sqs:DeleteMessage")
		require.NoError(t, source.Close(t.Context()))
		m.requireVisibleDeadLetters(t, "body")

		m.locked(func() { m.reject = nil })
		_, err = readToEnd(t, m.openReplay(t), 10)
		require.Equal(t, io.EOF, err)
		m.requireVisibleDeadLetters(t)
	})
}

func TestSourceStopsIfDeletingIsDenied(t *testing.T) {
	onBothQueueTypes(t, func(t *testing.T, m *model) {
		m.put(m.source, "a", "body")
		m.reject = func(action string) string { return map[string]string{"DeleteMessage": "AccessDenied"}[action] }
		source := open(t, NewSource(m.config()))
		require.Error(t, receiveAtLeast(t, source, 1)[0].Settler.Ack(t.Context()))
		_, err := source.Receive(t.Context(), 1)
		require.ErrorContains(t, err, "sqs:DeleteMessage")
	})
}

// A FIFO queue drops a message whose deduplication ID it accepted within five minutes, even if the
// first message has been deleted since.
func TestFIFODeduplicationDropsNoDeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel(true)
		m.put(m.source, "alice", "body")
		source := open(t, NewSource(m.config()))
		for range 2 {
			e := receiveAtLeast(t, source, 1)[0]
			require.NoError(t, e.Settler.DeadLetter(t.Context(), errors.New("poison")))
			require.NoError(t, e.Settler.Release(t.Context()))
			delivered, err := readToEnd(t, m.openReplay(t), 10)
			require.Equal(t, io.EOF, err)
			require.Equal(t, []string{"body"}, sortedKeys(delivered))
		}
		require.Equal(t, 1, m.source.sent, "a replay resends nothing")
	})
}

func TestReplayAppliesRetriedMessagesOfASharedFIFOQueue(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const n = 100
		m, store := newModel(true), newMemoryStore()
		m.put(m.dead, "0", "foreign", "kvonce-consumer", "mail")
		for i := range n {
			m.put(m.source, strconv.Itoa(i%3), strconv.Itoa(i))
		}
		store.rejects = func(string) bool { return true }
		m.drain(t, store, m.config())
		store.rejects = func(key string) bool { return key == "0" } // An operator has retried the others.
		report, err := consume.Replay(t.Context(), store.consumer(), NewSource(m.config()))
		require.NoError(t, err)
		skipped := map[client.SkipReason]int{client.SkipOtherConsumer: 1, client.SkipRejected: 1}
		require.Equal(t, client.ReplayReport{Applied: n - 1, Skipped: skipped}, report)
		m.requireVisibleDeadLetters(t, "foreign", "0")
	})
}
