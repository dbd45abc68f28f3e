//go:build unix

package manual

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// lambdaFunction uses a FIFO queue with the SQL inbox, whose ledger shows the order.
func lambdaFunction(a *application, s *servers) queue {
	suffix := ".fifo"
	if a.onCluster {
		suffix = ""
	}
	source, dead := createQueue(a, s, a.name+suffix), createQueue(a, s, a.name+"-dead"+suffix)
	invoker := httptest.NewServer(invoker{a, source})
	a.t.Cleanup(invoker.Close)
	a.env = append(a.env, "INVOKER="+invoker.URL, "DEAD_LETTER_QUEUE_URL="+dead.url(), "AWS_ENDPOINT_URL=http://"+s.sqs,
		"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_REGION=us-east-1", "AWS_DEFAULT_REGION=us-east-1",
		"AWS_EC2_METADATA_DISABLED=true")
	a.copySample(taskQueuesGuide, "lambda")
	publish := func(bodies ...string) {
		for _, body := range bodies {
			require.NoError(a.t, source.send(body))
		}
	}
	return queue{
		worker:       a.script("runtime"),
		publish:      publish,
		ordered:      source.isFIFO(),
		passesLeases: !source.isFIFO(),
		deadLetters: func() int {
			size, err := dead.size()
			require.NoError(a.t, err)
			return size
		},
		replay: func() {
			letters, err := dead.receive()
			require.NoError(a.t, err)
			for _, letter := range letters {
				require.Equal(a.t, a.name, letter.MessageAttributes["kvonce-consumer"].StringValue)
				if letter.MessageAttributes["kvonce-code"].StringValue != "DEAD" {
					continue // The manual sends only the letters that can be readmitted.
				}
				require.NoError(a.t, dead.delete(letter.ReceiptHandle))
				a.run(a.script("call", "readmit", letter.Body)...)
				publish(letter.Body)
			}
		},
	}
}

// invoker is an event source mapping without ReportBatchItemFailures. The runtime gets an event,
// and posts it back if the function succeeds, which deletes the whole batch.
type invoker struct {
	*application
	source sqsQueue
}

type lambdaEvent struct{ Records []map[string]any }

func (i invoker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var event lambdaEvent
	if r.Method == http.MethodPost && json.NewDecoder(r.Body).Decode(&event) == nil {
		for _, record := range event.Records {
			assert.NoError(i.t, i.source.delete(record["receiptHandle"]))
		}
		return
	}
	for len(event.Records) == 0 && r.Context().Err() == nil {
		messages, err := i.source.receive()
		if !assert.NoError(i.t, err) {
			return
		}
		for _, m := range messages {
			event.Records = append(event.Records, map[string]any{"messageId": m.MessageID, "receiptHandle": m.ReceiptHandle,
				"body": m.Body, "attributes": m.Attributes, "messageAttributes": fields{}, "eventSource": "aws:sqs",
				"eventSourceARN": "arn:aws:sqs:us-east-1:" + account + ":" + i.source.name})
		}
	}
	_ = json.NewEncoder(w).Encode(event) // The runtime may have been killed.
}

const account = "123456789012"

type (
	fields     map[string]any
	sqsQueue   struct{ server, name string }
	sqsMessage struct {
		MessageID, ReceiptHandle, Body string
		Attributes                     map[string]string
		MessageAttributes              map[string]struct{ StringValue string }
	}
)

func createQueue(a *application, s *servers, name string) sqsQueue {
	q, attributes := sqsQueue{"http://" + s.sqs, name}, fields{"VisibilityTimeout": "2"}
	if q.isFIFO() {
		attributes["FifoQueue"] = "true"
	}
	require.NoError(a.t, q.call("CreateQueue", fields{"QueueName": name, "Attributes": attributes}, nil))
	return q
}

func (q sqsQueue) isFIFO() bool { return strings.HasSuffix(q.name, ".fifo") }
func (q sqsQueue) url() string  { return q.server + "/" + account + "/" + q.name }

func (q sqsQueue) send(body string) error {
	request := fields{"QueueUrl": q.url(), "MessageBody": body}
	if q.isFIFO() {
		request["MessageGroupId"], request["MessageDeduplicationId"] = "all", rand.Text()
	}
	return q.call("SendMessage", request, nil)
}

func (q sqsQueue) receive() ([]sqsMessage, error) {
	var response struct{ Messages []sqsMessage }
	err := q.call("ReceiveMessage", fields{"QueueUrl": q.url(), "MaxNumberOfMessages": 10, "WaitTimeSeconds": 1,
		"MessageSystemAttributeNames": []string{"All"}, "MessageAttributeNames": []string{"All"}}, &response)
	return response.Messages, err
}

func (q sqsQueue) delete(receipt any) error {
	return q.call("DeleteMessage", fields{"QueueUrl": q.url(), "ReceiptHandle": receipt}, nil)
}

func (q sqsQueue) size() (int, error) {
	var response struct{ Attributes map[string]string }
	request := fields{"QueueUrl": q.url(), "AttributeNames": []string{"All"}}
	if err := q.call("GetQueueAttributes", request, &response); err != nil {
		return 0, err
	}
	return strconv.Atoi(response.Attributes["ApproximateNumberOfMessages"])
}

func (q sqsQueue) call(action string, input fields, output any) error {
	body, _ := json.Marshal(input) // It has only strings and numbers.
	request, err := http.NewRequest(http.MethodPost, q.server, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s %s: %v", action, response.Status, body, err)
	}
	if output == nil {
		return nil
	}
	return json.Unmarshal(body, output)
}
