package kvsqs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

const (
	// requestTimeout limits every request, because the SDK has no timeout by default.
	requestTimeout = 30 * time.Second
	// abandonAfter is how long a cancelled request has to return its own, more specific error.
	abandonAfter = time.Second
)

// errNoMessageID is needed because the SDK accepts even an empty response.
var errNoMessageID = errors.New("the response has no message ID")

// call sends one request. It returns soon after ctx is done or requestTimeout has passed, even if a
// part of the client, such as its credentials provider, ignores the context.
func call[In, Out any](
	ctx context.Context, action func(context.Context, *In, ...func(*sqs.Options)) (*Out, error),
	input *In, options ...func(*sqs.Options),
) (*Out, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var output *Out
	finished := make(chan error, 1)
	go func() {
		var err error
		output, err = action(ctx, input, options...)
		finished <- err
	}()
	select {
	case err := <-finished:
		return output, err
	case <-ctx.Done():
	}
	select {
	case err := <-finished:
		return output, err
	case <-time.After(abandonAfter):
		return nil, fmt.Errorf("%w, and the SQS client did not return; check its credentials provider", ctx.Err())
	}
}

// send returns nil only if SQS has stored the message.
func send(ctx context.Context, client *sqs.Client, message *sqs.SendMessageInput) error {
	_, err := sendForID(ctx, client, message)
	return err
}

// sendForID is send, but also returns the new message's ID.
func sendForID(ctx context.Context, client *sqs.Client, message *sqs.SendMessageInput) (string, error) {
	output, err := call(ctx, client.SendMessage, message)
	if err != nil {
		return "", err
	}
	if aws.ToString(output.MessageId) == "" {
		return "", errNoMessageID
	}
	return *output.MessageId, nil
}
