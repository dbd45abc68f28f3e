package kvsqs

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

func TestOpenGivesUpOnASilentServer(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.latency = time.Hour
		for _, source := range []client.Source{NewSource(f.config), NewSource(f.config).DeadLetters()} {
			err := source.Open(t.Context(), client.SourceConfig{})
			conformance.RequireOpenError(t, err, client.CodeUnavailable, "deadline")
		}
	})
}

func TestCredentialsProviderThatHangsBlocksNoCall(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		hangs, options := false, f.config.Client.Options()
		options.Credentials = aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			if hangs {
				<-t.Context().Done()
				return aws.Credentials{}, errors.New("too late")
			}
			return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
		})
		f.config.Client, f.messages = sqs.New(options), []types.Message{inGroup("")}
		source := f.open()
		envelopes, err := source.Receive(t.Context(), 1)
		require.NoError(t, err)
		hangs = true
		for _, call := range []func(context.Context) error{
			func(ctx context.Context) error { return NewSource(f.config).Open(ctx, client.SourceConfig{}) },
			func(ctx context.Context) error { return envelopes[0].Settler.DeadLetter(ctx, errors.New("rejected")) },
			func(ctx context.Context) error { _, err := source.Receive(ctx, 1); return err },
			envelopes[0].Settler.Ack,
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			require.ErrorIs(t, call(ctx), context.DeadlineExceeded)
			cancel()
		}
		require.Contains(t, f.log.String(), "cannot receive from SQS")
		require.NoError(t, source.Close(t.Context()))
	})
}

// The SDK accepts any response with status 200, such as an empty one from a proxy.
func TestDeadLetterNeedsAConfirmation(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		e := f.deliver(inGroup(""))[0]
		f.sentID = ""
		require.ErrorContains(t, e.Settler.DeadLetter(t.Context(), errors.New("rejected")), "no message ID")
	})
}
