package consume

import (
	"maps"
	"slices"
	"strings"
)

// Headers holds a message's headers or attributes, under the names that the producer used. It
// implements OpenTelemetry's TextMapCarrier, so a propagator can extract a trace context from it.
type Headers map[string][]string

// Get returns the first value of a header, or "" if there is none. If no name matches exactly, Get
// ignores letter case.
func (h Headers) Get(name string) string {
	values, ok := h[name]
	if !ok {
		names := h.Keys()
		if i := slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) }); i >= 0 {
			values = h[names[i]]
		}
	}
	if len(values) == 0 {
		return ""
	}
	return values[0]
}

// Set replaces the values of a header. h must not be nil.
func (h Headers) Set(name, value string) { h[name] = []string{value} }

// Keys returns the names of the headers in sorted order.
func (h Headers) Keys() []string { return slices.Sorted(maps.Keys(h)) }

func (h Headers) size() (n int) {
	for name, values := range h {
		for _, value := range values {
			n += len(name) + len(value)
		}
	}
	return n
}
