// Package jsonsyntax canonicalizes JSON and explains its syntax errors. Unlike kvjson, it does not
// link the protocol.
package jsonsyntax

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"
)

// byteOrderMark is the prefix that some editors add to UTF-8 files. It is ignored.
var byteOrderMark = []byte("\ufeff")

// utf16Marks are the UTF-16 byte order marks. Some shells save redirected output as UTF-16.
var utf16Marks = [][]byte{{0xff, 0xfe}, {0xfe, 0xff}}

// IsBlank reports whether text contains only white space, like the output of a bare echo command.
func IsBlank(text []byte) bool { return len(trimmed(text)) == 0 }

func trimmed(text []byte) []byte { return bytes.TrimSpace(bytes.TrimPrefix(text, byteOrderMark)) }

// Trim removes a byte order mark and surrounding white space. It rejects input that is blank
// or encoded as UTF-16.
func Trim(text []byte) ([]byte, error) {
	for _, mark := range utf16Marks {
		if bytes.HasPrefix(text, mark) {
			return nil, errors.New("input is UTF-16, must be UTF-8")
		}
	}
	if IsBlank(text) {
		return nil, errors.New("input is empty")
	}
	return trimmed(text), nil
}

// maxDepth limits the nesting of arrays and objects in a document. Parsing takes stack space for
// each level, and sorting an object's fields copies all of its contents. Thousands of levels would
// therefore cost far more memory and CPU time than the document's size suggests.
const maxDepth = 100

var errTooDeep = fmt.Errorf("input is nested more than %d levels deep", maxDepth)

// CheckDepth rejects text that is nested too deeply. It needs no memory and accepts invalid JSON, so
// call it before any parser. If the text is part of a document, depth is the number of arrays and
// objects around it.
func CheckDepth(text []byte, depth int) error {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '{' || c == '[':
			if depth++; depth > maxDepth {
				return errTooDeep
			}
		case c == '}' || c == ']':
			depth--
		}
	}
	return nil
}

// Canonical returns a form that is the same for all JSON documents that differ only in white space,
// field order or character escapes. Numbers are kept as written, because rounding them to float64
// could make different documents equal.
func Canonical(text []byte) ([]byte, error) {
	text, err := Trim(text)
	if err != nil {
		return nil, err
	}
	if err := CheckDepth(text, 0); err != nil {
		return nil, err
	}
	v := jsontext.Value(text).Clone()
	if err := v.Format(jsontext.ReorderRawObjects(true)); err != nil {
		return nil, Explain(text, err)
	}
	return v, nil
}

// Explain converts a JSON syntax error to a message that gives its cause and location.
func Explain(text []byte, err error) error {
	var s *jsontext.SyntacticError
	if !errors.As(err, &s) {
		return err
	}
	if err := StructureError(s); err != nil {
		return err
	}
	if path := PathOf(s.JSONPointer); !utf8.Valid(text) {
		return fmt.Errorf("%s is not valid UTF-8; send binary data as base64 in a field with the suffix _base64", path)
	}
	line, column := position(text, int(s.ByteOffset))
	return fmt.Errorf("invalid JSON at line %d, column %d: %w", line, column, s.Err)
}

// StructureError describes a syntax error that needs no position. It returns nil for any other.
func StructureError(s *jsontext.SyntacticError) error {
	switch {
	case strings.Count(string(s.JSONPointer), "/") > maxDepth: // A stream cannot be checked in advance.
		return errTooDeep
	case errors.Is(s, jsontext.ErrDuplicateName):
		return fmt.Errorf("%s is specified more than once", PathOf(s.JSONPointer))
	case errors.Is(s, io.ErrUnexpectedEOF):
		return errors.New("unexpected end of JSON input")
	}
	return nil
}

// PathOf formats a JSON pointer for error messages, as in then[0].put.value. It shortens long names.
func PathOf(p jsontext.Pointer) string {
	path := ""
	for name := range p.Tokens() {
		if _, err := strconv.ParseUint(name, 10, 64); err == nil {
			path += "[" + name + "]"
		} else {
			path += fmt.Sprintf(".%.64s", name)
		}
	}
	if path == "" {
		return "input"
	}
	return strings.TrimPrefix(path, ".")
}

func position(text []byte, offset int) (line, column int) {
	before := text[:min(offset, len(text))]
	return 1 + bytes.Count(before, []byte("\n")), utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:]) + 1
}
