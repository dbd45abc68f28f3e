package archive

import (
	"errors"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// A table is 1/tableShare of its series so far, which limits the number of files. maxTableBytes
// limits the free space that cleaning it in place needs.
const tableShare, maxTableBytes = 16, 128 << 20

// tableSeries writes sorted keys to as many tables as they need.
type tableSeries struct {
	disk    *disk
	prefix  string
	options sstable.WriterOptions

	paths          []string
	current        *sstable.Writer
	written, limit uint64 // the current table ends when the series reaches the limit
}

func (d *disk) newSeries(dir, prefix string, compression *sstable.CompressionProfile, blockBytes int) tableSeries {
	options := d.formatOptions().MakeWriterOptions(0, databaseFormat.MaxTableFormat())
	options.Compression, options.BlockSize = compression, blockBytes
	return tableSeries{disk: d, prefix: d.PathJoin(dir, prefix), options: options}
}

func (d *disk) formatOptions() *pebble.Options {
	o := &pebble.Options{Comparer: comparer, FormatMajorVersion: databaseFormat, FS: d.FS}
	o.EnsureDefaults()
	return o
}

func (t *tableSeries) set(key, value []byte) error {
	if t.current == nil {
		path := t.prefix + strconv.Itoa(len(t.paths))
		f, err := t.disk.createFile(path)
		if err != nil {
			return err
		}
		t.current = sstable.NewWriter(objstorageprovider.NewFileWritable(f), t.options)
		t.paths, t.limit = append(t.paths, path), t.written+min(max(rowTableBytes, t.written/tableShare), maxTableBytes)
	}
	t.written += uint64(len(key) + len(value))
	if err := t.current.Set(key, value); err != nil || t.written < t.limit {
		return err
	}
	return t.end()
}

// end syncs and closes the current table, if there is one.
func (t *tableSeries) end() error {
	table := t.current
	if t.current = nil; table == nil {
		return nil
	}
	return table.Close()
}

// merged returns an iterator over the distinct keys of tables that may overlap.
func (t *tableSeries) merged() (*pebble.Iterator, error) {
	var files [][]sstable.ReadableFile
	for _, path := range t.paths {
		f, err := t.disk.Open(path)
		if err != nil {
			for _, opened := range files {
				err = errors.Join(err, opened[0].Close())
			}
			return nil, err
		}
		files = append(files, []sstable.ReadableFile{f})
	}
	return pebble.NewExternalIter(t.disk.formatOptions(), nil, files)
}
