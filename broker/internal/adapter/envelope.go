// Package adapter contains the code that the broker adapters share.
package adapter

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/client/consume"
)

// Extractor holds the user's functions that describe a broker's message. Only Key is required.
type Extractor[M any] struct {
	Key      func(M) (string, error)
	Prepare  func(M, *consume.Message) error
	OrderKey func(M) string
}

// Envelope converts a broker's message into an envelope. message holds the fields that the adapter
// knows, such as the body, and Prepare may change them. The envelope is invalid if a function fails
// or panics, or if the key is empty.
func (x Extractor[M]) Envelope(native M, message consume.Message) (envelope consume.Envelope) {
	defer func() {
		if value := recover(); value != nil {
			envelope.Invalid = fmt.Errorf("the Key, Prepare or OrderKey function panicked: %v", value)
		}
	}()
	envelope.Message = message
	// Handlers must not modify the body. Copy it anyway, so that the dead letter stays intact if a
	// handler breaks that rule or the prepare function rewrites the body.
	envelope.Message.Body = bytes.Clone(message.Body)
	if x.OrderKey != nil {
		envelope.OrderKey = x.OrderKey(native)
	}
	envelope.Invalid = x.describe(native, &envelope.Message)
	return envelope
}

func (x Extractor[M]) describe(native M, message *consume.Message) (err error) {
	if message.Key, err = x.Key(native); err != nil {
		return fmt.Errorf("extract the message key: %w", err)
	}
	if x.Prepare != nil {
		if err := x.Prepare(native, message); err != nil {
			return fmt.Errorf("prepare the message: %w", err)
		}
	}
	if message.Key == "" {
		return errors.New("the message has no key")
	}
	return nil
}

// Repeatable returns describe(native), and lets Run repeat the call if the envelope is invalid.
func Repeatable[M any](native M, describe func(M) consume.Envelope) consume.Envelope {
	envelope := describe(native)
	if envelope.Invalid != nil {
		envelope.Extract = func() consume.Envelope { return describe(native) }
	}
	return envelope
}
