// Package typed parses values that users enter: lists, addresses, numbers, durations and sizes.
package typed

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
)

// List splits a comma-separated list, trims spaces and drops empty elements.
func List(text string) (list []string) {
	for element := range strings.SplitSeq(text, ",") {
		if element = strings.TrimSpace(element); element != "" {
			list = append(list, element)
		}
	}
	return list
}

// Pair parses text of the form name=value, and trims spaces from the name and the value.
func Pair(text string) (name, value string, ok bool) {
	name, value, ok = strings.Cut(text, "=")
	name, value = strings.TrimSpace(name), strings.TrimSpace(value)
	return name, value, ok && name != ""
}

// Uint parses a non-negative integer.
func Uint(text string) (uint64, error) { return strconv.ParseUint(Number(text), 0, 64) }

// leadingZeros matches a decimal number with leading zeros.
var leadingZeros = regexp.MustCompile(`^([+-]?)0[0_]*([0-9][0-9_]*)$`)

// Number prepares the text of an integer for parsing by strconv with base 0. It strips leading
// zeros, so that 010 is not read as octal, and keeps the prefixes 0x, 0o and 0b.
func Number(text string) string {
	return leadingZeros.ReplaceAllString(strings.TrimSpace(text), "$1$2")
}

// Address parses host:port with a nonzero port. It allows an empty host.
func Address(text string) (string, error) {
	text = strings.TrimSpace(text)
	if strings.Contains(text, "://") {
		return "", errors.New("expected host:port, without a scheme")
	}
	host, port, err := net.SplitHostPort(text)
	switch {
	case err != nil && strings.Count(text, ":") > 1:
		return "", errors.New("expected host:port, with an IPv6 host in brackets, as in [::1]:4101")
	case err != nil || strings.ContainsAny(text, "/ "):
		return "", errors.New("expected host:port")
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || n == 0 {
		return "", fmt.Errorf("port %q must be a number from 1 to 65535", port)
	}
	return net.JoinHostPort(host, strconv.FormatUint(n, 10)), nil
}

// Endpoints parses client addresses. Each argument may be a comma-separated list. Only HTTP URLs
// are rejected, because programs may use gRPC targets other than host:port.
func Endpoints(texts ...string) (endpoints []string, err error) {
	for _, text := range texts {
		for _, e := range List(text) {
			if scheme, _, _ := strings.Cut(strings.ToLower(e), "://"); scheme == "http" || scheme == "https" {
				return nil, fmt.Errorf("%q is an HTTP URL; use host:port of the client port", e)
			}
			endpoints = append(endpoints, e)
		}
	}
	return endpoints, nil
}

// Loopback reports whether host:port refers to this machine by a loopback name or address.
func Loopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	return err == nil && (host == "" || strings.HasSuffix("."+host, ".localhost") || net.ParseIP(host).IsLoopback())
}
