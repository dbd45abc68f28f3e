package kvsqs

import (
	"context"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

func TestOpenRejectsInvalidConfig(t *testing.T) {
	const loop = `{"deadLetterTargetArn": "arn:source", "maxReceiveCount": 10}`
	for want, change := range map[string]func(*fakeSQS){
		"Config.Client is required":             func(f *fakeSQS) { f.config.Client = nil },
		"Config.Key is required":                func(f *fakeSQS) { f.config.Key = nil },
		"Config.QueueURL is required":           func(f *fakeSQS) { f.config.QueueURL = "" },
		"Config.DeadLetterQueueURL is required": func(f *fakeSQS) { f.config.DeadLetterQueueURL = "" },
		"QueueDoesNotExist":                     func(f *fakeSQS) { f.failures = []string{"QueueDoesNotExist"} },
		"is the source queue":                   func(f *fakeSQS) { f.attributes["dead"]["QueueArn"] = "arn:source" },
		"targets the source queue":              func(f *fakeSQS) { f.attributes["dead"]["RedrivePolicy"] = loop },
		"the source queue's 2048 bytes":         func(f *fakeSQS) { f.attributes["source"]["MaximumMessageSize"] = "2048" },
	} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			change(f)
			err := NewSource(f.config).Open(t.Context(), client.SourceConfig{})
			conformance.RequireOpenError(t, err, client.CodeInvalidOption, want)
		})
	}
}

func TestOpenAcceptsAServerWithoutMaximumMessageSize(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		for _, attributes := range f.attributes {
			delete(attributes, "MaximumMessageSize")
		}
		require.Contains(t, f.deadLetter(f.deliver(inGroup(""))[0]).MessageAttributes, "kvonce-consumer")
	})
}

func TestOpenWarnsAboutLowMaxReceiveCount(t *testing.T) {
	for count, warns := range map[string]bool{`1`: true, `"99"`: true, `100`: false} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			f.attributes["source"]["RedrivePolicy"] = `{"maxReceiveCount": ` + count + `}`
			f.open()
			require.Equal(t, warns, f.log.Len() > 0, count)
		})
	}
}

func TestOpenWarnsAboutSettingsThatLoseMessages(t *testing.T) {
	for _, c := range []struct{ queue, attribute, safe, unsafe string }{
		{"source", "MessageRetentionPeriod", "1209600", "345600"},
		{"dead", "MessageRetentionPeriod", "1209600", "345600"},
		{"dead", "RedrivePolicy", "", `{"deadLetterTargetArn": "arn:other", "maxReceiveCount": 5}`},
	} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			f.attributes[c.queue][c.attribute] = c.safe
			f.open()
			require.Empty(t, f.log.String())
			f.attributes[c.queue][c.attribute] = c.unsafe
			f.open()
			require.Contains(t, f.log.String(), c.attribute)
		})
	}
}

func TestReceiveRetriesOnlyTransientErrors(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		source := f.open()
		for _, permanent := range []string{"QueueDoesNotExist", "AccessDeniedException", "KmsDisabled"} {
			f.failures = []string{"RequestThrottled", "OverLimit", "KmsThrottled", "ExpiredToken", "InternalError", permanent}
			_, err := source.Receive(t.Context(), 1)
			require.ErrorContains(t, err, permanent)
		}
	})
}

func TestShutdownLetsLongPollFinish(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		source := f.open()
		f.messages, f.latency = []types.Message{inGroup("")}, pollWait
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		envelopes, err := source.Receive(ctx, 1)
		require.NoError(t, err)
		require.NoError(t, envelopes[0].Settler.Release(t.Context()))
		require.Equal(t, new(0), f.last().VisibilityTimeout)
	})
}

func TestShutdownAbandonsUnresponsivePoll(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		source, start := f.open(), time.Now()
		f.latency = time.Hour
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := source.Receive(ctx, 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, time.Second+pollGrace, time.Since(start))
	})
}

func TestZeroVisibilityTimeoutIsRaised(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.attributes["source"]["VisibilityTimeout"] = "0"
		require.Positive(t, f.deliver(inGroup(""))[0].HeartbeatInterval)
		require.Equal(t, new(5), f.last().VisibilityTimeout)
	})
}

func TestHeartbeatsHoldMessageUntilTwelveHourLimit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.attributes["source"]["VisibilityTimeout"] = "3600"
		e, start := f.deliver(inGroup(""))[0], time.Now()
		for e.Ownership.Err() == nil {
			require.NoError(t, e.Settler.Heartbeat(t.Context()))
			require.Less(t, time.Since(start)+time.Duration(*f.last().VisibilityTimeout)*time.Second, 12*time.Hour)
			time.Sleep(e.HeartbeatInterval)
		}
		require.Equal(t, 12*time.Hour, time.Since(start))
	})
}

func TestOwnershipExpiresWithVisibilityTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		e, start := f.deliver(inGroup(""))[0], time.Now()
		time.Sleep(e.HeartbeatInterval)
		f.failures = []string{"AccessDenied"}
		require.Error(t, e.Settler.Heartbeat(t.Context()))
		<-e.Ownership.Done()
		require.Equal(t, 30*time.Second, time.Since(start))

		f.requests = nil
		require.NoError(t, e.Settler.Heartbeat(t.Context()))
		require.NoError(t, e.Settler.Release(t.Context()))
		require.Empty(t, f.requests, "the message may belong to another worker")
	})
}

func TestMessagesShareOrderAndOwnershipOnlyWithinAFIFOGroup(t *testing.T) {
	for fifo, orderKey := range map[string]string{"true": "alice", "false": ""} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			f.attributes["source"]["FifoQueue"] = fifo
			batch := f.deliver(inGroup("alice"), inGroup("alice"), inGroup("bob"))
			require.Equal(t, orderKey, batch[0].OrderKey)
			f.entryError = "MessageNotInflight"
			require.Error(t, batch[0].Settler.Heartbeat(t.Context()))
			require.Error(t, batch[0].Ownership.Err())
			require.Equal(t, fifo == "true", batch[1].Ownership.Err() != nil)
			require.NoError(t, batch[2].Ownership.Err())
		})
	}
}

func TestAcknowledgedMessageDoesNotExpireItsGroup(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.attributes["source"]["FifoQueue"] = "true"
		batch := f.deliver(inGroup("alice"), inGroup("alice"))
		require.NoError(t, batch[0].Settler.Ack(t.Context()))
		require.Equal(t, "DeleteMessageBatch", f.last().Operation)
		for range 10 {
			time.Sleep(batch[1].HeartbeatInterval)
			require.NoError(t, batch[1].Settler.Heartbeat(t.Context()))
		}
		require.NoError(t, batch[1].Ownership.Err())
	})
}

func TestOnlyAFirstDeliveryIsNotRedelivered(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		for count, want := range map[string]bool{"1": false, "2": true, "10": true, "": true} {
			m := inGroup("")
			m.Attributes["ApproximateReceiveCount"] = count
			require.Equal(t, want, f.deliver(m)[0].Redelivered, count)
		}
	})
}

func TestOrderKeyNeverSplitsAFIFOGroup(t *testing.T) {
	for fifo, want := range map[string][]string{
		"false": {"x", "x", "y", "x", "", "z"},
		"true":  {"a", "x", "a", "x", "c", "z"},
	} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			f.attributes["source"]["FifoQueue"] = fifo
			f.config.OrderKey = func(m types.Message) string { return label(m, "account") }
			var messages []types.Message
			for _, groupAndAccount := range []string{"ax", "bx", "ay", "bx", "c", "dz"} {
				m := inGroup(groupAndAccount[:1])
				m.MessageAttributes["account"] = text(groupAndAccount[1:])
				messages = append(messages, m)
			}
			for i, e := range f.deliver(messages...) {
				require.Equal(t, want[i], e.OrderKey, "message %d", i)
			}
		})
	}
}

func TestPrepareSeesTopicAndHeadersAndCannotChangeTheDeadLetter(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.config.Prepare = func(_ types.Message, m *client.Message) error {
			m.Headers.Set("type", m.Headers.Get("type")+" from "+m.Topic)
			return nil
		}
		m := inGroup("")
		m.MessageAttributes["type"] = text("refund")
		m.MessageAttributes["raw"] = types.MessageAttributeValue{DataType: new("Binary"), BinaryValue: []byte{0xff}}
		e := f.deliver(m)[0]
		require.Equal(t, client.Headers{"type": {"refund from source"}, "raw": {"\xff"}}, e.Message.Headers)
		require.Equal(t, text("refund"), f.deadLetter(e).MessageAttributes["type"])
	})
}
