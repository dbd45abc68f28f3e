package sqloutbox

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The headers in which publishers send an event's keys.
const (
	KeyHeader      = "Idempotency-Key"
	OrderKeyHeader = "Order-Key"
)

const (
	// DefaultMaxEventBytes is an event size that Kafka, RabbitMQ, SQS and NATS accept by default.
	DefaultMaxEventBytes = 256_000

	maxEventBytes   = 1 << 20 // A relay reads 200 events at a time.
	maxNameBytes    = 255     // the limit of an AMQP routing key or message ID
	maxHeadersBytes = 8 << 10
)

var (
	validHeader    = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,128}$`)
	reservedHeader = regexp.MustCompile(`(?i)^(` + KeyHeader + `$|` + OrderKeyHeader + `$|kvonce-)`)
)

// Event is a message to publish, or a call to make, after a transaction has committed.
//
// Its strings must be UTF-8 without control characters and without spaces at either end, because
// some protocols would change them. Key, Topic and OrderKey have at most 255 bytes.
type Event struct {
	// Key lets the receiver recognize a duplicate. Derive it from the business operation, as in
	// "order-9527/paid". A random key would change if the handler ran again after a restore.
	Key string
	// Topic tells the publisher where the event goes.
	Topic string
	// OrderKey is optional. Events with the same order key are published one at a time, in the order
	// in which they were added. Lock the row that the order key stands for before you add the event.
	OrderKey string
	// Headers has at most 8 KiB. Names consist of letters, digits and "_.-", and values are not empty.
	// A baggage or tracestate header that breaks a rule is dropped when the event is added.
	Headers map[string]string
	Body    []byte
}

// Publisher sends an event, and returns nil only after the destination has confirmed that it stored
// or applied the event. It must return when ctx is done, and be safe for concurrent use.
//
// An error that is wrapped with [consume.GiveUp] parks the event: it moves to the outbox NAME/parked,
// and its order key continues without it. [AttemptOf] returns the event's age and attempts.
type Publisher func(ctx context.Context, e Event) error

// AllHeaders returns the headers that a publisher should send: the event's own, [KeyHeader] and, if
// the event has an order key, [OrderKeyHeader].
func (e Event) AllHeaders() map[string]string {
	headers := map[string]string{}
	maps.Copy(headers, e.Headers)
	headers[KeyHeader] = e.Key
	if e.OrderKey != "" {
		headers[OrderKeyHeader] = e.OrderKey
	}
	return headers
}

// withoutInvalidTraceHeaders drops the optional trace headers that would fail the transaction. Their
// values come from the application's callers.
func (e Event) withoutInvalidTraceHeaders() Event {
	e.Headers = maps.Clone(e.Headers)
	for _, optional := range []string{"baggage", "tracestate"} {
		tooLarge := e.headerBytes() > maxHeadersBytes
		maps.DeleteFunc(e.Headers, func(name, value string) bool {
			return strings.EqualFold(name, optional) && (tooLarge || checkHeader(name, value) != nil)
		})
	}
	return e
}

func (e Event) headerBytes() (size int) {
	for name, value := range e.Headers {
		size += len(name) + len(value)
	}
	return size
}

func (e Event) validate(limit int) error {
	err := cmp.Or(checkText("the key", e.Key, maxNameBytes), checkText("the topic", e.Topic, maxNameBytes))
	if e.OrderKey != "" {
		err = cmp.Or(err, checkText("the order key", e.OrderKey, maxNameBytes))
	}
	headerBytes := e.headerBytes()
	for name, value := range e.Headers {
		err = cmp.Or(err, checkHeader(name, value))
	}
	switch size := len(e.Key) + len(e.Topic) + len(e.OrderKey) + headerBytes + len(e.Body); {
	case err != nil:
		return err
	case headerBytes > maxHeadersBytes:
		return fmt.Errorf("the headers have %d bytes, but the limit is %d", headerBytes, maxHeadersBytes)
	case size > limit:
		return fmt.Errorf("it has %d bytes, but the limit is %d; see WithMaxEventBytes", size, limit)
	}
	return nil
}

func checkHeader(name, value string) error {
	switch {
	case !validHeader.MatchString(name):
		return fmt.Errorf(`the header name %.130q must have 1 to 128 letters, digits or "_.-"`, name)
	case reservedHeader.MatchString(name):
		return fmt.Errorf("the header name %s is reserved", name)
	}
	return checkText("the header "+name, value, maxHeadersBytes)
}

func checkText(field, text string, limit int) error {
	switch {
	case text == "":
		return fmt.Errorf("%s is empty", field)
	case len(text) > limit:
		return fmt.Errorf("%s has %d bytes, but the limit is %d", field, len(text), limit)
	case !utf8.ValidString(text):
		return fmt.Errorf("%s is not valid UTF-8", field)
	case strings.ContainsFunc(text, unicode.IsControl):
		return fmt.Errorf("%s contains a control character, such as a line break", field)
	case strings.Trim(text, " ") != text:
		return fmt.Errorf("%s starts or ends with a space", field)
	}
	return nil
}
