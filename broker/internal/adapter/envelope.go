// Package adapter contains the code that the broker adapters share.
package adapter

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/client"
)

// NewEnvelope converts a broker's message into an envelope by calling the user's key and prepare
// functions; prepare may be nil. It always sets the Message field. It also sets the Invalid field
// if either function fails or panics, or if the key is empty.
func NewEnvelope[M any](
	native M, body []byte, key func(M) (string, error), prepare func(M, *client.Message) error,
) (envelope client.Envelope) {
	defer func() {
		if value := recover(); value != nil {
			envelope.Invalid = fmt.Errorf("the Key or Prepare function panicked: %v", value)
		}
	}()
	// Handlers must not modify the body. Copy it anyway, so that the dead letter stays intact if a
	// handler breaks that rule or the prepare function rewrites the body.
	envelope.Message.Body = bytes.Clone(body)
	envelope.Invalid = describe(native, &envelope.Message, key, prepare)
	return envelope
}

func describe[M any](
	native M, message *client.Message, key func(M) (string, error), prepare func(M, *client.Message) error,
) (err error) {
	if message.Key, err = key(native); err != nil {
		return fmt.Errorf("extract the message key: %w", err)
	}
	if prepare != nil {
		if err := prepare(native, message); err != nil {
			return fmt.Errorf("prepare the message: %w", err)
		}
	}
	if message.Key == "" {
		return errors.New("the message has no key")
	}
	return nil
}
