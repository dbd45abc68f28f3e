package nodetest

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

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

const futureKey = "future"

// futureOp returns the operation that a client of connectFromTheFuture sends with a later kind.
func futureOp() Op { return OpPut(futureKey, nil) }

type futureStream struct{ grpc.ClientStream }

func (s futureStream) SendMsg(m any) error {
	request := proto.Clone(m.(proto.Message)) // The client keeps the original for its retries.
	err := protorange.Range(request.ProtoReflect(), func(path protopath.Values) error {
		message, isMessage := path.Index(-1).Value.Interface().(protoreflect.Message)
		if !isMessage {
			return nil
		}
		if op, isOp := message.Interface().(*kvoncev1.Op); isOp && string(op.GetPut().GetKey()) == futureKey {
			op.Kind = nil
			addFutureKind(op)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.ClientStream.SendMsg(request)
}

// connectFromTheFuture returns a new client, which the caller must stop.
func (f *inboxFixture) connectFromTheFuture(options ...Option) *Client {
	intercept := func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		o ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, d, cc, method, o...)
		return futureStream{s}, err
	}
	return f.connect(append(options, WithDialOptions(grpc.WithChainStreamInterceptor(intercept)))...)
}

func TestOperationThatTheNodeDoesNotKnowNamesTheRemedy(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		worker := f.connectFromTheFuture(WithToken(f.issueToken("worker", 0)))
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
		f.Client = f.connectFromTheFuture()
		defer testclient.DriverOf(f.Client).Stop()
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
			f.Client = f.connectFromTheFuture()
			defer testclient.DriverOf(f.Client).Stop()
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
