package transfer

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
)

// maxLineBytes fits the largest result, even if JSON escapes each of its bytes.
const maxLineBytes = 32 << 20

var errTruncated = errors.New("the export is truncated: its last line is missing; export it again")

// exportReader reads an export. Only its end shows whether the items before it were intact.
type exportReader struct {
	lines  *bufio.Scanner
	line   int
	sum    hash.Hash
	header Header
}

func isExport(start []byte) bool {
	start = bytes.TrimSpace(start)
	truncated := bytes.HasPrefix([]byte(`{"format":"`+formatName), start)
	return bytes.HasPrefix(start, []byte("{")) && (truncated || bytes.Contains(start, []byte(`"`+formatName+`"`)))
}

func newExportReader(in io.Reader) (*exportReader, error) {
	r := &exportReader{lines: bufio.NewScanner(in), sum: sha256.New()}
	r.lines.Buffer(make([]byte, 64<<10), maxLineBytes)
	line, err := r.next()
	if err == nil {
		err = r.decode(line, &r.header)
	}
	if h := &r.header; err == nil && (h.Format != formatName || h.Version != formatVersion) {
		err = fmt.Errorf("the export has version %d, but this program reads version %d; upgrade it", h.Version, formatVersion)
	}
	return r, r.atLine(err)
}

func (r *exportReader) atLine(err error) error {
	if err == nil {
		return nil
	}
	return failure(codeInvalid, "line %d: %v", r.line, err)
}

// next returns the next line that is not blank, or errTruncated if there is none.
func (r *exportReader) next() ([]byte, error) {
	for r.line++; r.lines.Scan() && r.lines.Err() == nil; r.line++ { // A failed read leaves a partial line.
		if line := bytes.TrimSpace(r.lines.Bytes()); len(line) > 0 {
			return line, nil
		}
	}
	if err := r.lines.Err(); errors.Is(err, bufio.ErrTooLong) {
		return nil, fmt.Errorf("the line exceeds the limit of %d bytes, so the export was modified", maxLineBytes)
	} else if err != nil {
		return nil, err
	}
	return nil, errTruncated
}

func (r *exportReader) decode(line []byte, into any) error {
	r.sum.Write(line)
	r.sum.Write([]byte{'\n'})
	if err := json.Unmarshal(line, into); err != nil {
		return fmt.Errorf("the export is truncated or was modified: %w", err)
	}
	return nil
}

func (r *exportReader) items(yield func(Item, error) bool) {
	if err := r.each(func(item Item) bool { return yield(item, nil) }); err != nil {
		yield(Item{}, r.atLine(err))
	}
}

func (r *exportReader) each(f func(Item) bool) error {
	for count, allowed := uint64(0), types; ; count++ {
		line, err := r.next()
		if err != nil {
			return err
		}
		if bytes.HasPrefix(line, []byte(`{"type":"`+endType+`"`)) {
			return r.checkEnd(line, count)
		}
		item := Item{Line: r.line}
		if err := r.decode(line, &item); err != nil {
			return err
		}
		if err := item.validate(); err != nil {
			return err
		}
		position := slices.Index(allowed, item.Type)
		if position < 0 {
			return fmt.Errorf("the export was reordered: the type %s follows the type %s", item.Type, allowed[0])
		}
		if allowed = allowed[position:]; !f(item) {
			return nil
		}
	}
}

func (r *exportReader) checkEnd(line []byte, count uint64) error {
	var end footer
	sum := r.sum.Sum(nil)
	switch err := r.decode(line, &end); {
	case err != nil:
		return err
	case end.Items != count:
		return fmt.Errorf("the export has %d items, but was written with %d; export it again", count, end.Items)
	case !bytes.Equal(end.SHA256, sum):
		return errors.New("the checksum is wrong, so the export was edited or converted to another encoding")
	}
	if _, err := r.next(); err == nil {
		return errors.New("the file continues after the end of the export; import one file at a time")
	} else if err != errTruncated {
		return err
	}
	return nil
}
