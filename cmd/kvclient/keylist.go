package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/sys/textstream"
)

// A key list has one message key per line, optionally followed by a tab and a version. A key that
// is not plain text is quoted, as in all of kvclient's output.

// maxInputFile limits a key list or message body, so that a wrong file cannot exhaust the memory.
const maxInputFile = 64 << 20

// readInput reads the file that a flag names, or standard input if the name is "-".
func (a *app) readInput(flag, name string) ([]byte, error) {
	in := a.stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, usagef("--%s: %w", flag, err)
		}
		defer f.Close()
		in = f
	}
	if isTerminal(in) {
		return nil, usagef("--%s: the input is a terminal; supply it through a pipe or a file", flag)
	}
	b, err := io.ReadAll(io.LimitReader(in, maxInputFile+1))
	switch {
	case err != nil:
		return nil, usagef("--%s: %w", flag, err)
	case len(b) > maxInputFile:
		return nil, usagef("--%s: the input exceeds the limit of %d bytes", flag, maxInputFile)
	}
	return b, nil
}

// readKeyList reads and checks a whole key list, so that a command never acts on part of a bad one.
func (a *app) readKeyList(name string) ([]client.MessageRef, error) {
	b, err := a.readInput("keys-from", name)
	if err != nil {
		return nil, err
	}
	keys, err := parseKeyList(b)
	if err != nil {
		return nil, usagef("--keys-from %s: %w", name, err)
	}
	return keys, nil
}

// parseKeyList returns the distinct entries of a key list.
func parseKeyList(b []byte) (keys []client.MessageRef, err error) {
	decoded, err := io.ReadAll(textstream.Decode(bytes.NewReader(b)))
	if err != nil {
		return nil, err
	}
	text := strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(string(decoded))
	seen := map[client.MessageRef]bool{}
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		if line = strings.TrimLeft(line, "\ufeff"); strings.TrimSpace(line) == "" {
			continue
		}
		ref, err := parseKeyLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d, %.60q: %w", number, line, err)
		}
		if !seen[ref] {
			seen[ref], keys = true, append(keys, ref)
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the list has no keys")
	}
	return keys, nil
}

// parseKeyLine parses one entry. It does not trim a key, because "a " and "a" are different
// messages, and it does not take an empty version as none, because that would drop a condition.
func parseKeyLine(line string) (ref client.MessageRef, err error) {
	key, version, hasVersion := strings.Cut(line, "\t")
	ref = client.MessageRef{Key: key, Version: strings.Trim(strings.TrimSpace(version), `"`)}
	switch {
	case strings.Contains(ref.Version, "\t"):
		return ref, errors.New("has more than two columns; list the keys with --key-list, or keep the first column")
	case hasVersion && ref.Version == "":
		return ref, errors.New("the version after the tab is empty")
	case strings.HasPrefix(key, `"`):
		if ref.Key, err = strconv.Unquote(strings.TrimSpace(key)); err != nil {
			return ref, errors.New(`the quoted key is invalid; use the escapes of Go, such as \" and \xff`)
		}
	case quoted(key) != key:
		return ref, errors.New("the key is not printable text; save the file as UTF-8, or quote the key and use escapes")
	case strings.TrimSpace(key) != key:
		return ref, errors.New("the key starts or ends with a space; remove the space, or quote the key")
	}
	if ref.Key == "" {
		return ref, errors.New("the key is empty")
	}
	return ref, nil
}

// printKeyList prints the items in the format that parseKeyList reads.
func printKeyList[T any](a *app, all iter.Seq2[T, error], refOf func(*T) client.MessageRef) error {
	for x, err := range all {
		if err != nil {
			return err
		}
		ref := refOf(&x)
		line := quoted(ref.Key)
		if strings.TrimSpace(line) != line {
			line = strconv.Quote(ref.Key)
		}
		if ref.Version != "" {
			line += "\t" + ref.Version
		}
		if a.print(line + "\n"); a.outputErr() != nil {
			return a.outputErr()
		}
	}
	return nil
}
