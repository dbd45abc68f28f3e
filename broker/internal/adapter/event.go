package adapter

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// EventKey implements an adapter's EventKey function, given the value of [sqloutbox.KeyHeader].
func EventKey(header string) (string, error) {
	if header == "" {
		return "", errors.New("the message has no " + sqloutbox.KeyHeader + " header")
	}
	return header, nil
}

// PublishError returns a publisher's result: nil if cause is nil, and otherwise cause with a prefix.
// It drops a [consume.GiveUp] that came from a callback such as a credentials provider, because the
// relay would park an event that is not at fault.
func PublishError(cause error, format string, args ...any) error {
	if cause == nil {
		return nil
	}
	if consume.HandlerGaveUp(cause) {
		cause = errors.New(cause.Error())
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), cause)
}

// ExplainTimeout adds advice to err if it is a timeout, whose own text names no cause.
func ExplainTimeout(err error, advice string) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%s: %w", advice, err)
	}
	return err
}

// IsXMLText reports whether text is not empty and has only the characters that XML allows.
// SQS and SMQ accept no others.
func IsXMLText(text []byte) bool {
	return len(text) > 0 && utf8.Valid(text) && !bytes.ContainsFunc(text, func(r rune) bool {
		return (r < ' ' && r != '\t' && r != '\n' && r != '\r') || r == 0xFFFE || r == 0xFFFF
	})
}
