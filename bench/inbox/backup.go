package inbox

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"log"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/zstd"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// The snapshot format is defined in package fsm.
const (
	snapshotMagicBytes = 8
	kindEnd            = 0
)

const progressInterval = 10 * time.Second

// writeBackup streams a backup of the dataset in constant memory. It generates the records, and
// copies everything else from a real fsm.State.
func (d dataset) writeBackup(w io.Writer) error {
	s, err := d.emptyState()
	if err != nil {
		return err
	}
	if err := advance(s, d.end()); err != nil {
		return err
	}
	if err := writeBackupHeader(w, s); err != nil {
		return err
	}
	// Use the same compression options as a real backup, so that the restore does the same work.
	z, err := zstd.NewWriter(w,
		zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(1<<20))
	if err != nil {
		return err
	}
	if err := d.writeSnapshot(z, s); err != nil {
		return err
	}
	return z.Close()
}

func writeBackupHeader(w io.Writer, s *fsm.State) error {
	var file bytes.Buffer
	if err := backup.Write(&file, s, "bench", "bench", time.Now()); err != nil {
		return err
	}
	line, err := file.ReadBytes('\n')
	if err == nil {
		_, err = w.Write(line)
	}
	return err
}

// writeSnapshot writes the state and then the records. The state must not contain any table that
// the snapshot format places after the finished records.
func (d dataset) writeSnapshot(w io.Writer, s *fsm.State) error {
	out := newSnapshotWriter(w)
	if err := out.copyState(s); err != nil {
		return err
	}
	progress := time.NewTicker(progressInterval)
	defer progress.Stop()
	var record []byte
	for i := range consumers {
		name := consumerName(i)
		for m := message(i); int64(m) < d.records; m += consumers {
			record = d.appendRecord(record[:0], name, m)
			if err := out.addFinished(record); err != nil {
				return err
			}
			if out.rows%4096 == 0 {
				d.logProgress(progress, out.rows)
			}
		}
	}
	return out.end()
}

func (d dataset) logProgress(due *time.Ticker, written uint64) {
	select {
	case <-due.C:
		log.Printf("generated %d of %d records", written, d.records)
	default:
	}
}

// snapshotWriter extends a snapshot and maintains its row count, digest and checksum.
type snapshotWriter struct {
	out          *bufio.Writer // retains its first error, so only the last write needs a check
	checksum     *xxhash.Digest
	rows, digest uint64
}

func newSnapshotWriter(w io.Writer) *snapshotWriter {
	checksum := xxhash.New()
	return &snapshotWriter{out: bufio.NewWriterSize(io.MultiWriter(checksum, w), 1<<18), checksum: checksum}
}

// copyState writes the state's snapshot up to the end record, and initializes the row count and
// digest from that snapshot.
func (w *snapshotWriter) copyState(s *fsm.State) error {
	var snapshot bytes.Buffer
	if err := s.WriteSnapshot(&snapshot); err != nil {
		return err
	}
	_, _ = w.out.Write(snapshot.Next(snapshotMagicBytes))
	in := canon.NewReader(snapshot.Bytes())
	for {
		kind, record := in.Byte(), in.Bytes(uint64(snapshot.Len()))
		if in.Err() != nil {
			return in.Err()
		}
		if kind == kindEnd {
			w.rows, w.digest = canon.NewReader(record).Uint(), s.Digest()
			return nil
		}
		if err := w.record(kind, record); err != nil {
			return err
		}
	}
}

func (w *snapshotWriter) record(kind byte, b []byte) error {
	_, _ = w.out.Write(binary.AppendUvarint(append(w.out.AvailableBuffer(), kind), uint64(len(b))))
	_, err := w.out.Write(b)
	return err
}

// addFinished writes the record of a finished message. The digest includes it like any other inbox
// record.
func (w *snapshotWriter) addFinished(record []byte) error {
	w.rows++
	w.digest += cow.Hash(inbox.KindRecord, record)
	return w.record(inbox.KindFinished, record)
}

func (w *snapshotWriter) end() error {
	totals := binary.BigEndian.AppendUint64(canon.AppendUint(nil, w.rows), w.digest)
	if err := errors.Join(w.record(kindEnd, totals), w.out.Flush()); err != nil {
		return err
	}
	_, _ = w.out.Write(binary.BigEndian.AppendUint64(nil, w.checksum.Sum64()))
	return w.out.Flush()
}
