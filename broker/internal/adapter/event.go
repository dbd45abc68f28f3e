package adapter

import (
	"bytes"
	"errors"
	"unicode/utf8"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

// EventKey implements an adapter's EventKey function, given the value of [sqloutbox.KeyHeader].
func EventKey(header string) (string, error) {
	if header == "" {
		return "", errors.New("the message has no " + sqloutbox.KeyHeader + " header")
	}
	return header, nil
}

// IsXMLText reports whether text is not empty and has only the characters that XML allows.
func IsXMLText(text []byte) bool {
	return len(text) > 0 && utf8.Valid(text) && !bytes.ContainsFunc(text, func(r rune) bool {
		return r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xFFFE || r == 0xFFFF
	})
}
