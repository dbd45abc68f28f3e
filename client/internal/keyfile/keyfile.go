// Package keyfile reads the message keys of an import from a text or CSV file, in constant memory.
//
// A misread key lets a message be applied twice. The package therefore never repairs its input: a
// line that could mean two different keys is an error.
package keyfile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/textstream"
)

// Options selects the format. The default is one key per line.
type Options struct {
	Column     string // the file is CSV, and this column has the keys
	Raw        bool   // take each line or cell byte for byte, even if it looks like a mistake
	TrimPrefix string // every key has this prefix, which is removed
}

// Key is a message key and its line in the file, counted from 1.
type Key struct {
	Text string
	Line int
}

// maxLine leaves room for a key in which every byte is escaped, and for a wide CSV header.
const maxLine = 64 << 10

// Read returns the keys in r, which [Decode] has decoded. It skips empty lines and keeps
// duplicates. An error ends the iteration, and can mean that earlier keys were misread, so read the
// whole file before using any key.
func Read(r io.Reader, o Options) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		p := &parser{Options: o, in: bufio.NewReaderSize(textstream.Sticky(r), maxLine)}
		for {
			text, err := p.next()
			if err == io.EOF {
				if err = p.numbers.check(); err != nil {
					yield(Key{}, err)
				}
				return
			}
			if err != nil {
				yield(Key{}, fmt.Errorf("line %d: %w", p.line, err))
				return
			}
			if !yield(Key{Text: text, Line: p.line}, nil) {
				return
			}
		}
	}
}

type parser struct {
	Options
	in      *bufio.Reader
	line    int    // the line of the latest key or error
	started bool   // a key has been read
	table   *table // nil until the CSV header has been read
	numbers longNumbers
}

// next returns the next key, or io.EOF.
func (p *parser) next() (text string, err error) {
	if p.Column != "" {
		text, err = p.nextCell()
	} else if text, err = p.nextLine(); err == nil && !p.Raw {
		text, err = parseLine(text, !p.started)
	} else if err == nil && !p.started {
		err = checkArchive(text)
	}
	if err != nil {
		return "", err
	}
	if p.started = true; !p.Raw {
		p.numbers.add(text, p.line)
	}
	key, found := strings.CutPrefix(text, p.TrimPrefix)
	switch {
	case !found:
		return "", fmt.Errorf("%.60q does not start with %q; remove the line, or correct --trim-prefix", text, p.TrimPrefix)
	case key == "":
		return "", fmt.Errorf("%.60q has nothing after the prefix; remove the line, or correct --trim-prefix", text)
	case len(key) > inboxlimits.MessageKeyBytes:
		return "", fmt.Errorf("the key has %d bytes, and the limit is %d; use shorter keys, such as hashes, "+
			"in the file and in the consumer", len(key), inboxlimits.MessageKeyBytes)
	}
	return key, nil
}

// nextLine returns the next line that is not empty, without its LF or CRLF.
func (p *parser) nextLine() (string, error) {
	for {
		p.line++
		b, err := p.in.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			return "", fmt.Errorf("the line that starts with %.60q exceeds %d bytes; "+
				"write one key per line, with LF or CRLF line endings", b, maxLine)
		}
		if err != nil && (err != io.EOF || len(b) == 0) {
			return "", err
		}
		if line := strings.TrimSuffix(strings.TrimSuffix(string(b), "\n"), "\r"); line != "" {
			return line, nil
		}
	}
}
