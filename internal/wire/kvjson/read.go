package kvjson

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
)

// value is a JSON value that is being parsed. Each parsing function requires a specific type, and
// none accepts null.
type value struct {
	raw jsontext.Value
	// path locates the value, as in then[0].put.value. It is empty for the root.
	path string
	// firstErr points to the first error in the whole document. Once an error is recorded, further
	// results are discarded.
	firstErr *error
}

// read parses a complete JSON document with the given function.
func read[T any](b []byte, parse func(value) T) (T, error) {
	if err := jsonsyntax.CheckDepth(b, 0); err != nil {
		var none T
		return none, err
	}
	b, firstErr := jsonsyntax.Trim(b)
	x := parse(value{raw: b, firstErr: &firstErr})
	return x, firstErr
}

// UnknownNameError reports a field, or a value of an enumeration, that this version does not know.
// The name is misspelled, or comes from a later version.
type UnknownNameError struct{ Message string }

// Error implements error.
func (e *UnknownNameError) Error() string { return e.Message }

func (v value) fail(format string, args ...any) {
	if *v.firstErr == nil {
		*v.firstErr = errors.New(v.message(format, args...))
	}
}

// failUnknown is like fail, but records an UnknownNameError.
func (v value) failUnknown(format string, args ...any) {
	if *v.firstErr == nil {
		*v.firstErr = &UnknownNameError{v.message(format, args...)}
	}
}

// message completes a sentence about the value.
func (v value) message(format string, args ...any) string {
	return cmp.Or(v.path, "input") + " " + fmt.Sprintf(format, args...)
}

// mustBe records an error for a value that is not of the expected type.
func (v value) mustBe(expected string) { v.fail("must be %s, not %s", expected, v.describe()) }

// maxShown is the maximum number of bytes that an error message quotes from a number.
const maxShown = 40

var kinds = map[jsontext.Kind]string{jsontext.KindString: "a string", jsontext.KindBeginObject: "an object", jsontext.KindBeginArray: "an array"}

// describe describes the value for an error message. It omits the contents of strings, which may be
// long or secret.
func (v value) describe() string {
	if kind, ok := kinds[v.raw.Kind()]; ok {
		return kind
	}
	return string(v.raw[:min(len(v.raw), maxShown)])
}

func text(v value) (s string) {
	if v.raw.Kind() != jsontext.KindString || json.Unmarshal(v.raw, &s) != nil {
		v.mustBe("a string")
	}
	return s
}

// nonEmpty parses a string that must not be empty.
func nonEmpty(v value) string {
	s := text(v)
	if s == "" {
		v.fail("is empty")
	}
	return s
}

func textBytes(v value) []byte { return []byte(text(v)) }

func base64Bytes(v value) []byte {
	b, err := base64.StdEncoding.DecodeString(text(v))
	if err != nil {
		v.fail("must be base64 with padding")
	}
	return b
}

func hexBytes(v value) []byte {
	b, err := hex.DecodeString(text(v))
	if err != nil {
		v.fail("must be pairs of hexadecimal digits")
	}
	return b
}

func flag(v value) (yes bool) {
	if json.Unmarshal(v.raw, &yes) != nil || v.raw.Kind() == jsontext.KindNull {
		v.mustBe("true or false")
	}
	return yes
}

func signed(v value) int64 {
	n, err := strconv.ParseInt(string(v.raw), 10, 64)
	if err != nil {
		v.mustBe("an integer without a decimal point, from -9223372036854775808 to 9223372036854775807")
	}
	return n
}

func unsigned(v value) uint64 {
	n, err := strconv.ParseUint(string(v.raw), 10, 64)
	if err != nil {
		v.mustBe("an integer without a decimal point, from 0 to 18446744073709551615")
	}
	return n
}

// enum returns a parser for a string that must be one of the keys of the given map.
func enum[T any](values map[string]T) func(value) T {
	return func(v value) T {
		result, ok := values[text(v)]
		if !ok {
			v.failUnknown("must be one of %s", strings.Join(slices.Sorted(maps.Keys(values)), ", "))
		}
		return result
	}
}

// list returns a parser for an array. The given function parses each element.
func list[T any](each func(value) T) func(value) []T {
	return func(v value) (out []T) {
		if v.raw.Kind() != jsontext.KindBeginArray {
			v.mustBe("an array")
		}
		for raw := range elements(v.raw) {
			if *v.firstErr != nil {
				break
			}
			out = append(out, each(value{raw, v.path + "[" + strconv.Itoa(len(out)) + "]", v.firstErr}))
		}
		return out
	}
}

// elements iterates over a syntactically valid JSON array. Each element is valid only until the
// next one is yielded. Holding all elements at once could take 30 times the memory of the input.
func elements(raw jsontext.Value) iter.Seq[jsontext.Value] {
	return func(yield func(jsontext.Value) bool) {
		d := jsontext.NewDecoder(bytes.NewBuffer(raw))
		_, _ = d.ReadToken() // Skip the opening bracket. If this call fails, ReadValue reports the error again.
		for v, err := d.ReadValue(); err == nil && yield(v); v, err = d.ReadValue() {
		}
	}
}

// fields holds the fields of a JSON object. The parser requests each field by its exact name, as
// either required or optional. Any field that the parser does not request is an error.
type fields struct {
	value
	present map[string]jsontext.Value
	known   []string
	missing string
}

// object returns a parser for a JSON object. The given function reads the object's fields.
func object[T any](parse func(*fields) T) func(value) T {
	return func(v value) (x T) {
		f := fields{value: v}
		if f.open() {
			x = parse(&f)
			f.close()
		}
		return x
	}
}

// open splits the object into fields, and reports whether it succeeded. Opening the root object
// detects all syntax errors in the document.
func (f *fields) open() bool {
	err := json.Unmarshal(f.raw, &f.present)
	switch {
	case f.raw.Kind() != jsontext.KindBeginObject && f.raw.Kind() != jsontext.KindInvalid:
		f.mustBe("an object")
	case err != nil && *f.firstErr == nil:
		*f.firstErr = jsonsyntax.Explain(f.raw, err)
	}
	return *f.firstErr == nil
}

// close checks for unknown and missing fields. It reports unknown fields first, because a missing
// field may just be misspelled.
func (f *fields) close() {
	var unknown []string
	for name := range f.present {
		if !slices.Contains(f.known, name) {
			unknown = append(unknown, name)
		}
	}
	if len(unknown) > 0 {
		f.failUnknown("has an unknown field %.64q; valid fields: %s", slices.Min(unknown), strings.Join(f.known, ", "))
	}
	if f.missing != "" {
		f.fail("must have %s", f.missing)
	}
}

// has reports whether any of the named fields is present.
func (f *fields) has(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, ok := f.get(name)
		return ok
	})
}

func (f *fields) get(name string) (value, bool) {
	if !slices.Contains(f.known, name) {
		f.known = append(f.known, name)
	}
	raw, ok := f.present[name]
	return value{raw, strings.TrimPrefix(f.path+"."+name, "."), f.firstErr}, ok
}

// optional parses a field, or returns the default value def if the field is absent.
func optional[T any](f *fields, name string, def T, parse func(value) T) T {
	if v, ok := f.get(name); ok {
		return parse(v)
	}
	return def
}

// required parses a field that must be present.
func required[T any](f *fields, name string, parse func(value) T) T {
	return exactlyOne(f, choice[T]{name, parse})
}

// choice is one of several mutually exclusive fields.
type choice[T any] struct {
	name  string
	parse func(value) T
}

// exactlyOne parses whichever of the choices is present. It records an error unless exactly one
// choice is present.
func exactlyOne[T any](f *fields, choices ...choice[T]) (x T) {
	var names, present []string
	for _, c := range choices {
		names = append(names, c.name)
		if v, ok := f.get(c.name); ok {
			present = append(present, c.name)
			x = c.parse(v)
		}
	}
	switch {
	case len(present) == 1:
	case len(names) == 1:
		f.missing = names[0]
	default:
		f.missing = "exactly one of " + strings.Join(names, ", ")
	}
	return x
}

// requiredBytes parses a byte string that must be present, either as text in the named field or as
// base64 in the field with the suffix _base64.
func requiredBytes(f *fields, name string) []byte {
	return exactlyOne(f, choice[[]byte]{name, textBytes}, choice[[]byte]{name + "_base64", base64Bytes})
}

// optionalBytes is like requiredBytes, but returns nil if the field is absent.
func optionalBytes(f *fields, name string) []byte {
	if !f.has(name, name+"_base64") {
		return nil
	}
	return requiredBytes(f, name)
}
