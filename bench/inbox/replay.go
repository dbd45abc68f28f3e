package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// measureLoadedBackup turns the backup on in a loaded cluster. The store is a directory, because a
// base is too large for a bucket in memory.
func (b *benchmark) measureLoadedBackup(ctx context.Context) (err error) {
	c, _, err := b.startLoaded(ctx, b.records)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w%s", err, c.logTails())
		}
		err = errors.Join(err, c.close())
	}()
	s := backupStore{benchmark: b, location: filepath.Join(c.site.dir, "backup")}
	log.Print("writing the first base")
	if err := c.restartWith(ctx, "--backup-to="+s.location); err != nil {
		return err
	}
	if b.selected("volume") {
		if err := s.measureVolume(ctx, c); err != nil {
			return fmt.Errorf("volume: %w", err)
		}
	}
	if b.selected("replay") {
		if err := s.measureReplay(ctx, c); err != nil {
			return fmt.Errorf("replay: %w", err)
		}
	}
	return nil
}

// sendNew sends new messages. Unlike processNew, it adds no changes of the retention to the log.
func (c *loadedCluster) sendNew(ctx context.Context, l load) (harness.Outcome, error) {
	return l.run(ctx, func(ctx context.Context, i int64) error {
		if i > 0 && i%100_000 == 0 {
			log.Printf("sent %d messages", i)
		}
		return c.process(ctx, message(c.records+c.sent.Add(1)))
	})
}

// catchUp sends one more message, and returns its index once the store has it.
func (s backupStore) catchUp(ctx context.Context, c *loadedCluster) (uint64, backupListing, error) {
	receipt, err := message(c.records+c.sent.Add(1)).process(ctx, c.client)
	if err != nil {
		return 0, backupListing{}, err
	}
	l, err := s.awaitIndex(ctx, c.cluster, receipt.Txn.Index)
	return receipt.Txn.Index, l, err
}

// measureVolume extrapolates a steady load to a day with one base. A base is a full backup file.
func (s backupStore) measureVolume(ctx context.Context, c *loadedCluster) error {
	_, before, err := s.catchUp(ctx, c)
	if err != nil {
		return err
	}
	log.Printf("volume: %d messages/s for %v", s.rate, s.duration)
	done, err := c.sendNew(ctx, load{duration: s.duration, rate: s.rate})
	if err != nil {
		return err
	}
	_, after, err := s.catchUp(ctx, c)
	if err != nil {
		return err
	}
	perMessage, base := (after.logBytes()-before.logBytes())/float64(done.Requests), after.Bases[0].Bytes
	day := base + perMessage*float64(s.rate)*(24*time.Hour).Seconds()
	s.report.add(fmt.Sprintf("Base of %d records (MB)", s.records), single(base/megabyte))
	s.report.add(fmt.Sprintf("Log at %d messages/s (bytes/message)", s.rate), single(perMessage))
	s.report.add("Written per day, one base and the log (MB)", single(day/megabyte))
	s.report.judge("Written per day, relative to 24 full backups", single(day/(24*base)), "under 0.2", day < 0.2*24*base)
	return nil
}

// measureReplay restores the points before and after a full load. Replay takes the difference.
func (s backupStore) measureReplay(ctx context.Context, c *loadedCluster) error {
	first, _, err := s.catchUp(ctx, c)
	if err != nil {
		return err
	}
	log.Printf("replay: writing %d messages at full load", s.logRecords)
	written, err := c.sendNew(ctx, load{duration: s.timeout, limit: s.logRecords})
	if err != nil {
		return err
	}
	last, l, err := s.catchUp(ctx, c)
	if err = errors.Join(err, c.stop(ctx)); err != nil {
		return err
	}
	if base := l.Bases[len(l.Bases)-1].Index; base > first {
		return fmt.Errorf("a base was taken at entry %d, so a restore would not replay the whole log", base)
	}
	var points [2]restoredPoint
	for i, index := range []uint64{first, last} {
		log.Printf("replay: restoring entry %d", index)
		if points[i], err = s.restore(ctx, fmt.Sprint("--to-index=", index)); err != nil {
			return err
		}
	}
	s.reportReplay(written, points[0], points[1])
	return nil
}

func (b *benchmark) reportReplay(written harness.Outcome, before, after restoredPoint) {
	b.report.add("Log written at full load (messages/s)", single(written.Rate()))
	b.report.add("Restore without that log (s)", single(before.elapsed.Seconds()))
	b.report.add("Restore with that log (s)", single(after.elapsed.Seconds()))
	const name, target = "Replay speed, relative to the write speed", "at least 2"
	if replay := after.elapsed - before.elapsed; replay > 0 {
		speedup := written.Elapsed.Seconds() / replay.Seconds()
		b.report.judge(name, single(speedup), target, speedup >= 2)
	} else {
		b.report.addRow(name, "too short to measure", target, "")
	}
	b.report.judge(fmt.Sprintf("Restore of %d records and %d from the log, peak RSS (MB)", b.records, b.logRecords),
		single(after.peakRSS/megabyte), "under 500", after.peakRSS < 500*megabyte)
}
