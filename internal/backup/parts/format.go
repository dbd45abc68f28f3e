// Package parts divides the archived messages of a base into immutable objects, which later bases
// reuse. internal/backup/DESIGN.md describes the rules.
package parts

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
)

// A part is the magic line and a Zstandard frame. The frame holds records in queue order, encoded as
// in a backup file, each after its length.
const (
	magic          = "kvonce part 1\n"
	maxRecordBytes = 64 << 20
)

// encode writes a part with the encoded records that scan passes to its argument.
func encode(w io.Writer, scan func(write func(record []byte) error) error) error {
	if _, err := io.WriteString(w, magic); err != nil {
		return err
	}
	z, err := backup.Compress(w)
	if err != nil {
		return err
	}
	var b []byte
	err = scan(func(record []byte) error {
		b = append(binary.AppendUvarint(b[:0], uint64(len(record))), record...)
		_, err := z.Write(b)
		return err
	})
	if err != nil {
		return err
	}
	return z.Close()
}

// Decode counts a part's records in a tally, and passes the live ones to add. They must be treated
// as unverified until it has returned nil.
func Decode(content io.Reader, p history.Part, tally *inbox.Tally, add func(*inbox.Record) error) error {
	var found history.Totals
	var addErr error
	err := eachRecord(content, p, func(r *inbox.Record) bool {
		if live, digest := tally.Add(r); live != nil {
			found, addErr = found.Plus(history.Totals{Records: 1, Bytes: live.Size(), Digest: digest}), add(live)
		}
		return addErr == nil
	})
	if err == nil && found != p.Live {
		err = fmt.Errorf("it has %d live messages with digest %016x, but the base needs %d with digest %016x",
			found.Records, found.Digest, p.Live.Records, p.Live.Digest)
	}
	if err != nil && !errors.As(err, new(*history.CorruptError)) {
		err = &history.CorruptError{Name: p.Name, Reason: err.Error()}
	}
	return cmp.Or(addErr, err)
}

func eachRecord(content io.Reader, p history.Part, f func(*inbox.Record) bool) error {
	b := make([]byte, len(magic))
	if _, err := io.ReadFull(content, b); err != nil || string(b) != magic {
		return cmp.Or(err, fmt.Errorf("it does not start with %q", magic))
	}
	z, err := backup.Decompress(content)
	if err != nil {
		return err
	}
	defer z.Close()
	in := bufio.NewReader(z)
	for last := (*inbox.Record)(nil); ; {
		n, err := binary.ReadUvarint(in)
		if err == io.EOF {
			return nil
		} else if err != nil || n > maxRecordBytes {
			return cmp.Or(err, errors.New("a record is too large"))
		}
		b = slices.Grow(b[:0], int(n))[:n]
		if _, err := io.ReadFull(in, b); err != nil {
			return err
		}
		r, err := inbox.DecodeFinished(b)
		if err != nil {
			return err
		}
		if r.Since < p.From || r.Since >= p.Before || (last != nil && !last.Precedes(r)) {
			return errors.New("a record is duplicated or out of order")
		}
		if last = r; !f(r) {
			return nil
		}
	}
}

// AddUp reports whether the live messages of the parts have the number and digest of an extent's.
func AddUp(list []history.Part, e inbox.Extent) bool {
	var sum history.Totals
	for _, p := range list {
		sum = sum.Plus(p.Live)
	}
	return sum.Records == e.Len() && sum.Digest == e.Digest()
}
