package kvsqs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

const (
	modelLatency    = 10 * time.Millisecond
	modelVisibility = 5 * time.Second
	modelARN        = "arn:aws:sqs:us-east-1:123456789012:"
)

// model is an in-memory HTTP client that behaves as the SQS documentation describes, for use with
// virtual time. It has what the emulator lacks: the request quota, deduplication after a deletion,
// strict receipt handles and message counts that lag.
type model struct {
	source, dead *modelQueue

	mu        sync.Mutex
	quota     int           // requests per second for each action of each queue
	skew      time.Duration // how far the server's clock is ahead
	requests  map[string]int
	throttled int
	// reject returns the error code for a send or for one entry of a batch, or "".
	reject func(action string) string
}

type modelQueue struct {
	name            string
	fifo            bool
	maxReceiveCount int  // of the redrive policy; 0 means none
	staleCount      *int // replaces the true message count
	groups          [][]*modelMessage
	groupIndex      map[string]int
	first           int // the groups before this index are empty
	byReceipt       map[string]*modelMessage
	deduplication   map[string]time.Time
	usage           map[string]int // by action and second
	sent            int
}

type modelMessage struct {
	types.Message
	group       int
	receives    int
	hiddenUntil time.Time
}

func (m *modelMessage) hidden() bool { return time.Now().Before(m.hiddenUntil) }

type modelEntry struct {
	ID, ReceiptHandle string
	VisibilityTimeout int
}

type modelRequest struct {
	sqs.SendMessageInput
	modelEntry
	Entries                              []modelEntry
	MaxNumberOfMessages, WaitTimeSeconds int
}

func newModel(fifo bool) *model {
	queue := func(name string) *modelQueue {
		return &modelQueue{
			name: name, fifo: fifo, groupIndex: map[string]int{}, byReceipt: map[string]*modelMessage{},
			deduplication: map[string]time.Time{}, usage: map[string]int{},
		}
	}
	return &model{source: queue("source"), dead: queue("dead"), quota: 300, requests: map[string]int{}}
}

func (m *model) config() Config {
	return Config{
		Client: sqs.New(sqs.Options{
			Region: "us-east-1", BaseEndpoint: aws.String("http://127.0.0.1"), HTTPClient: m,
			Credentials: aws.AnonymousCredentials{}, DisableMessageChecksumValidation: true,
		}),
		QueueURL: "source", DeadLetterQueueURL: "dead",
		Key: func(m types.Message) (string, error) { return *m.Body, nil },
	}
}

// locked runs f while no request is being served.
func (m *model) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// put adds a message. The labels are pairs of an attribute's name and value.
func (m *model) put(q *modelQueue, group, body string, labels ...string) (added *modelMessage) {
	input := sqs.SendMessageInput{
		MessageBody: &body, MessageGroupId: &group, MessageAttributes: map[string]types.MessageAttributeValue{},
	}
	for pair := range slices.Chunk(labels, 2) {
		input.MessageAttributes[pair[0]] = text(pair[1])
	}
	m.locked(func() {
		input.MessageDeduplicationId = new(fmt.Sprint("put-", q.sent))
		added = m.send(q, input)
	})
	return added
}

// bodies returns the bodies of a queue's messages in sorted order, and how many of them are hidden.
func (m *model) bodies(q *modelQueue) (bodies []string, hidden int) {
	m.locked(func() {
		for _, message := range q.messages() {
			bodies = append(bodies, *message.Body)
			if message.hidden() {
				hidden++
			}
		}
	})
	slices.Sort(bodies)
	return bodies, hidden
}

func (q *modelQueue) messages() []*modelMessage { return slices.Concat(q.groups[q.first:]...) }

func (m *model) Do(r *http.Request) (*http.Response, error) {
	var input modelRequest
	if err := json.NewDecoder(r.Body).Decode(&input); err != nil {
		return nil, err
	}
	time.Sleep(modelLatency / 2)
	output, code := m.serve(strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS."), input)
	w := httptest.NewRecorder()
	w.Header().Set("Date", time.Now().Add(m.skew).UTC().Format(http.TimeFormat))
	if code != "" {
		w.WriteHeader(http.StatusBadRequest)
		output = map[string]any{"__type": "com.amazonaws.sqs#" + code}
	}
	time.Sleep(modelLatency / 2)
	err := json.NewEncoder(w).Encode(output)
	return w.Result(), err
}

func (m *model) serve(action string, input modelRequest) (output map[string]any, code string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	q, output := m.source, map[string]any{}
	if *input.QueueUrl == "dead" {
		q = m.dead
	}
	m.requests[action]++
	window := strings.TrimSuffix(action, "Batch") + strconv.FormatInt(time.Now().Unix(), 10)
	if q.usage[window]++; q.usage[window] > m.quota {
		m.throttled++
		return nil, "ThrottlingException"
	}
	switch action {
	case "GetQueueAttributes":
		output["Attributes"] = q.attributes()
	case "SendMessage":
		if m.reject != nil && m.reject(action) != "" {
			return nil, m.reject(action)
		}
		output["MessageId"] = "deduplicated"
		if sent := m.send(q, input.SendMessageInput); sent != nil {
			output["MessageId"] = sent.MessageId
		}
	case "ReceiveMessage":
		output["Messages"] = m.longPoll(q, input)
	case "DeleteMessage", "ChangeMessageVisibility":
		code = q.settle(action, input.modelEntry)
	default:
		if len(input.Entries) > 10 {
			return nil, "TooManyEntriesInBatchRequest"
		}
		output["Successful"], output["Failed"] = m.settleBatch(q, strings.TrimSuffix(action, "Batch"), input.Entries)
	}
	return output, code
}

func (m *model) settleBatch(q *modelQueue, action string, entries []modelEntry) (successful, failed []map[string]any) {
	for _, entry := range entries {
		code := ""
		if m.reject != nil {
			code = m.reject(action)
		}
		if code == "" {
			code = q.settle(action, entry)
		}
		if code == "" {
			successful = append(successful, map[string]any{"Id": entry.ID})
		} else {
			failed = append(failed, map[string]any{"Id": entry.ID, "Code": code, "SenderFault": code != "InternalError"})
		}
	}
	return successful, failed
}

func (q *modelQueue) attributes() map[string]string {
	messages := q.messages()
	total := len(messages)
	visible := len(slices.DeleteFunc(messages, (*modelMessage).hidden))
	if q.staleCount != nil {
		total, visible = *q.staleCount, *q.staleCount
	}
	return map[string]string{
		"QueueArn": modelARN + q.name, "FifoQueue": fmt.Sprint(q.fifo), "MaximumMessageSize": "1024",
		"VisibilityTimeout":                     fmt.Sprint(seconds(modelVisibility)),
		"ApproximateNumberOfMessages":           fmt.Sprint(visible),
		"ApproximateNumberOfMessagesNotVisible": fmt.Sprint(total - visible),
		"ApproximateNumberOfMessagesDelayed":    "0",
	}
}

func (m *model) timestamp() string { return strconv.FormatInt(time.Now().Add(m.skew).UnixMilli(), 10) }

func (m *model) send(q *modelQueue, input sqs.SendMessageInput) *modelMessage {
	q.sent++
	message := &modelMessage{Message: types.Message{
		MessageId: new(q.name + strconv.Itoa(q.sent)), Body: input.MessageBody,
		MessageAttributes: input.MessageAttributes, Attributes: map[string]string{"SentTimestamp": m.timestamp()},
	}}
	if group := aws.ToString(input.MessageGroupId); group != "" {
		message.Attributes[groupAttribute] = group
	}
	if q.fifo {
		id := *input.MessageDeduplicationId
		if time.Now().Before(q.deduplication[id]) {
			return nil
		}
		q.deduplication[id] = time.Now().Add(5 * time.Minute)
		message.Attributes[deduplicationAttribute], message.Attributes["SequenceNumber"] = id, strconv.Itoa(q.sent)
	}
	q.add(message)
	return message
}

// add appends a message to its group. In a standard queue, each message is a group of its own.
func (q *modelQueue) add(message *modelMessage) {
	name := message.Attributes[groupAttribute]
	i, ok := q.groupIndex[name]
	if !ok || !q.fifo {
		i, q.groupIndex[name] = len(q.groups), len(q.groups)
		q.groups = append(q.groups, nil)
	}
	message.group, q.groups[i], q.first = i, append(q.groups[i], message), min(q.first, i)
}

func (q *modelQueue) remove(message *modelMessage) {
	q.groups[message.group] = slices.DeleteFunc(q.groups[message.group], func(m *modelMessage) bool { return m == message })
	delete(q.byReceipt, aws.ToString(message.ReceiptHandle))
	for q.first < len(q.groups) && len(q.groups[q.first]) == 0 {
		q.first++
	}
}

func (m *model) longPoll(q *modelQueue, input modelRequest) []types.Message {
	deadline := time.Now().Add(time.Duration(input.WaitTimeSeconds) * time.Second)
	for {
		if messages := m.receive(q, input); len(messages) > 0 || !time.Now().Before(deadline) {
			return messages
		}
		m.mu.Unlock()
		time.Sleep(10 * modelLatency)
		m.mu.Lock()
	}
}

// receive returns as many messages of one group as possible, and none of a group that is in flight.
func (m *model) receive(q *modelQueue, input modelRequest) (messages []types.Message) {
	for i := q.first; i < len(q.groups) && len(messages) < input.MaxNumberOfMessages; i++ {
		head := q.groups[i][:min(len(q.groups[i]), 10)]
		if slices.ContainsFunc(head, (*modelMessage).hidden) {
			continue
		}
		for _, message := range slices.Clone(head[:min(len(head), input.MaxNumberOfMessages-len(messages))]) {
			if q.maxReceiveCount > 0 && message.receives >= q.maxReceiveCount {
				m.redrive(message)
				continue
			}
			message.receives++
			message.hiddenUntil = time.Now().Add(time.Duration(input.VisibilityTimeout) * time.Second)
			delete(q.byReceipt, aws.ToString(message.ReceiptHandle))
			message.ReceiptHandle = new(*message.MessageId + "/" + strconv.Itoa(message.receives))
			q.byReceipt[*message.ReceiptHandle] = message
			first := "ApproximateFirstReceiveTimestamp"
			message.Attributes[first] = cmp.Or(message.Attributes[first], m.timestamp())
			delivered := message.Message
			delivered.Attributes = maps.Clone(message.Attributes)
			delivered.Attributes["ApproximateReceiveCount"] = strconv.Itoa(message.receives)
			messages = append(messages, delivered)
		}
	}
	return messages
}

func (m *model) redrive(message *modelMessage) {
	m.source.remove(message)
	message.Attributes["DeadLetterQueueSourceArn"] = modelARN + m.source.name
	if m.dead.fifo {
		message.Attributes["SentTimestamp"], message.Attributes[deduplicationAttribute] = m.timestamp(), *message.MessageId
	}
	m.dead.add(message)
}

func (q *modelQueue) settle(action string, entry modelEntry) (code string) {
	message, ok := q.byReceipt[entry.ReceiptHandle]
	switch {
	case !ok:
		return "ReceiptHandleIsInvalid"
	case !message.hidden():
		return "InvalidParameterValue"
	case action == "DeleteMessage":
		q.remove(message)
	default:
		message.hiddenUntil = time.Now().Add(time.Duration(entry.VisibilityTimeout) * time.Second)
	}
	return ""
}
