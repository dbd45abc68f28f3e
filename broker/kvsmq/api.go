package kvsmq

import (
	"context"
	"encoding/xml"
	"fmt"
	"net/http"
	"regexp"
	"time"
)

// SMQ's limits.
const (
	maxBatchSize      = 16
	maxMessageBytes   = 64 << 10
	maxProperties     = 50
	maxPropertyLength = 4096
	maxRetention      = 7 * 24 * time.Hour
)

// validQueueName accepts any name that is safe in a request, and leaves the rest to SMQ.
var validQueueName = regexp.MustCompile(`^[A-Za-z0-9][\w.-]{0,254}$`)

type queue struct {
	VisibilityTimeout, MessageRetentionPeriod int32 // in seconds
	MaximumMessageSize                        int
	// These are approximate, and Alibaba has announced that they will always be 0.
	ActiveMessages, InactiveMessages, DelayMessages int

	name        string
	describedAt time.Time
}

func (q queue) visibility() time.Duration { return time.Duration(q.VisibilityTimeout) * time.Second }

func (q queue) count() int { return q.ActiveMessages + q.InactiveMessages + q.DelayMessages }

type property struct{ Name, Value, Type string }

// content is the part of a message that its sender provides.
type content struct {
	MessageBody      string
	Priority         int
	UserProperties   []property `xml:"UserProperties>PropertyValue"`
	SystemProperties []property `xml:"SystemProperties>SystemPropertyValue"`
}

// size includes the properties, because SMQ does not document whether its limit does.
func (c content) size() int {
	size := len(c.MessageBody)
	for _, list := range [][]property{c.UserProperties, c.SystemProperties} {
		for _, p := range list {
			size += len(p.Name) + len(p.Value) + len(p.Type)
		}
	}
	return size
}

// stored is a message as SMQ returns it.
type stored struct {
	content
	ID            string `xml:"MessageId"`
	GroupID       string `xml:"MessageGroupId"`
	ReceiptHandle string
	EnqueueTime   int64 // in milliseconds
	DequeueCount  int
}

func (c Client) describe(ctx context.Context, name string) (queue, error) {
	r, err := c.call(ctx, http.MethodGet, name, nil)
	q := queue{name: name, describedAt: r.date}
	if err == nil && (!r.decode(&q) || q.VisibilityTimeout <= 0 || q.MaximumMessageSize <= 0) {
		err = r.failure()
	}
	return q, err
}

// send returns nil only if SMQ has stored the message.
func (c Client) send(ctx context.Context, queue string, m content) error {
	input := struct {
		XMLName     xml.Name `xml:"http://mns.aliyuncs.com/doc/v1/ Message"`
		MessageBody string
		Priority    int `xml:",omitempty"`
		// Only a nil pointer omits the enclosing element, as the SDKs do.
		User   *[]property `xml:"UserProperties>PropertyValue"`
		System *[]property `xml:"SystemProperties>SystemPropertyValue"`
	}{MessageBody: m.MessageBody, Priority: m.Priority}
	if len(m.UserProperties) > 0 {
		input.User = &m.UserProperties
	}
	if len(m.SystemProperties) > 0 {
		input.System = &m.SystemProperties
	}
	r, err := c.call(ctx, http.MethodPost, queue+"/messages", input)
	var output stored
	if err == nil && (!r.decode(&output) || output.ID == "") {
		err = r.failure()
	}
	return err
}

func (c Client) receive(ctx context.Context, queue string, limit int) ([]stored, error) {
	resource := fmt.Sprintf("%s/messages?numOfMessages=%d&waitseconds=%d", queue, limit, pollWait/time.Second)
	r, err := c.call(ctx, http.MethodGet, resource, nil)
	if err != nil {
		return nil, err
	}
	return r.messages()
}

// changeVisibility returns the message's new handle. Like the Python and Node.js SDKs, it does not
// escape the old one.
func (c Client) changeVisibility(ctx context.Context, queue, handle string, d time.Duration) (string, error) {
	resource := fmt.Sprintf("%s/messages?receiptHandle=%s&visibilityTimeout=%d", queue, handle, d/time.Second)
	r, err := c.call(ctx, http.MethodPut, resource, nil)
	var output stored
	if err == nil && (!r.decode(&output) || output.ReceiptHandle == "") {
		err = markNotHeld(r.failure())
	}
	return output.ReceiptHandle, err
}

func (c Client) delete(ctx context.Context, queue string, handles []string) ([]error, error) {
	r, err := c.call(ctx, http.MethodDelete, queue+"/messages", struct {
		XMLName       xml.Name `xml:"http://mns.aliyuncs.com/doc/v1/ ReceiptHandles"`
		ReceiptHandle []string
	}{ReceiptHandle: handles})
	if err != nil {
		return nil, err
	}
	return r.deletions(handles)
}
