package nodetest

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// addFutureKind gives a message a kind that a later version of the protocol could define.
func addFutureKind(m proto.Message) {
	tag := protowire.AppendTag(nil, 1000, protowire.BytesType)
	m.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, nil))
}

func futureOp() Op {
	op := &kvoncev1.Op{}
	addFutureKind(op)
	return testclient.OpOf(op)
}

func TestOperationThatTheNodeDoesNotKnowNamesTheRemedy(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		worker := f.connect(WithToken(f.issueToken("worker", 0)))
		defer testclient.DriverOf(worker).Stop()
		_, writeErr := worker.Txn().Then(futureOp()).Commit(t.Context())
		futureRead := &kvoncev1.Read{}
		addFutureKind(futureRead)
		_, readErr := testclient.DriverOf(worker).Read(t.Context(), "future read", futureRead)
		for _, err := range []error{writeErr, readErr} {
			requireNotApplied(t, ErrInvalid, err)
			require.Regexp(t, "UNKNOWN_COMMAND.*upgrade all members", err)
		}
	})
}

func TestOperationThatTheNodeDoesNotKnowIsNotTheFaultOfTheMessage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		modes := maps.Clone(localModes)
		modes["external"] = externalMode
		for mode, options := range modes {
			c := f.Consumer(mode, append(options, WithMaxAttempts(1))...)
			for range 2 {
				out := handleOnce(t.Context(), c, payment, applying(futureOp()))
				require.ErrorContains(t, out.err, "UNKNOWN_COMMAND", mode)
				require.NoError(t, out.dead, mode)
				require.False(t, out.acked, mode)
			}
			f.requireNoFailures(c)
			require.True(t, handleOnce(t.Context(), c, payment, returning(nil)).acked, mode)
		}
	})
}

func TestRunWaitsForTheClusterToKnowAnOperation(t *testing.T) {
	for mode, options := range allModes {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			source := sourcetest.New(t)
			source.Publish("m", 1, Envelope{})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := f.Consumer("c", append(options, WithMaxAttempts(1))...).Run(ctx, source, applying(futureOp()))
			require.Error(t, ctx.Err(), "%s: Run has stopped with %v", mode, err)
			require.Empty(t, source.Keys("dead"), mode)
		})
	}
}

func (f *inboxFixture) requireNoFailures(c *Consumer) {
	record, err := f.Inbox().Message(f.t.Context(), f.nameOf(c), payment.Key)
	if err != nil {
		require.ErrorIs(f.t, err, ErrNotFound)
	}
	require.Zero(f.t, record.Failures, f.nameOf(c))
}

func TestEmptyOperationIsTheFaultOfTheMessage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		out := handleOnce(t.Context(), f.Consumer("c", WithMaxAttempts(1)), payment, applying(Op{}))
		require.ErrorIs(t, out.dead, ErrAttemptsExhausted)
	})
}
