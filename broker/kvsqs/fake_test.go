package kvsqs

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// request contains the fields of an SQS request that the tests inspect.
type request struct {
	sqs.SendMessageInput
	Operation           string
	VisibilityTimeout   *int
	MaxNumberOfMessages int
	Entries             []struct{ VisibilityTimeout *int }
}

// fakeSQS is an in-memory HTTP client with scripted responses. It covers errors, limits and long
// waits that the emulator cannot reproduce.
type fakeSQS struct {
	t          *testing.T
	config     Config
	attributes map[string]map[string]string // by queue URL
	messages   []types.Message
	failures   []string // the error types of the next responses
	entryError string   // the code with which the first entry of a batch fails
	sentID     string   // the message ID that confirms a SendMessage request
	latency    time.Duration
	requests   []request
	log        strings.Builder
}

func withFake(t *testing.T, test func(*testing.T, *fakeSQS)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeSQS{t: t, sentID: "copy", attributes: map[string]map[string]string{}}
		for _, url := range []string{"source", "dead"} {
			f.attributes[url] = map[string]string{"QueueArn": "arn:" + url, "VisibilityTimeout": "30", "MaximumMessageSize": "1024"}
		}
		f.config = Config{
			Client: sqs.New(sqs.Options{
				Region: "us-east-1", BaseEndpoint: aws.String("http://127.0.0.1"), HTTPClient: f,
				Credentials: aws.AnonymousCredentials{}, Retryer: aws.NopRetryer{},
			}),
			QueueURL: "source", DeadLetterQueueURL: "dead",
			Key: func(m types.Message) (string, error) { return *m.Body, nil },
		}
		test(t, f)
	})
}

func (f *fakeSQS) Do(r *http.Request) (*http.Response, error) {
	decoded := request{Operation: strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS.")}
	require.NoError(f.t, json.NewDecoder(r.Body).Decode(&decoded))
	if len(decoded.Entries) > 0 {
		decoded.VisibilityTimeout = decoded.Entries[0].VisibilityTimeout
	}
	f.requests = append(f.requests, decoded)
	select {
	case <-time.After(f.latency):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	w, body := httptest.NewRecorder(), map[string]any{}
	switch {
	case len(f.failures) > 0:
		w.WriteHeader(http.StatusBadRequest)
		body["__type"], f.failures = "com.amazonaws.sqs#"+f.failures[0], f.failures[1:]
	case decoded.Operation == "GetQueueAttributes":
		body["Attributes"] = f.attributes[*decoded.QueueUrl]
	case decoded.Operation == "ReceiveMessage":
		body["Messages"] = f.messages
	case decoded.Operation == "SendMessage":
		body["MessageId"] = f.sentID
	case f.entryError != "":
		body["Failed"] = []types.BatchResultErrorEntry{{Id: new("0"), Code: &f.entryError, SenderFault: true}}
	}
	require.NoError(f.t, json.NewEncoder(w).Encode(body))
	return w.Result(), nil
}

func (f *fakeSQS) last() request { return f.requests[len(f.requests)-1] }

func (f *fakeSQS) open() *Source {
	source := NewSource(f.config)
	run := client.SourceConfig{Consumer: "debits", Logger: slog.New(slog.NewTextHandler(&f.log, nil))}
	require.NoError(f.t, source.Open(f.t.Context(), run))
	f.t.Cleanup(func() { require.NoError(f.t, source.Close(f.t.Context())) })
	return source
}

func (f *fakeSQS) deliver(messages ...types.Message) []client.Envelope {
	f.messages = messages
	envelopes, err := f.open().Receive(f.t.Context(), 64)
	require.NoError(f.t, err)
	require.Equal(f.t, 10, f.last().MaxNumberOfMessages)
	require.Len(f.t, envelopes, len(messages))
	return envelopes
}

func inGroup(group string) types.Message {
	return types.Message{
		Body: aws.String("body"), ReceiptHandle: aws.String("receipt"),
		Attributes:        map[string]string{groupAttribute: group},
		MessageAttributes: map[string]types.MessageAttributeValue{},
	}
}

func text(value string) types.MessageAttributeValue {
	return types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
}
