package sqljoin

import (
	"cmp"
	"io"
	"sync"
	"sync/atomic"
)

// maxBuffered limits the bytes that one transaction has read ahead.
const maxBuffered = 32 << 20

// Reader is a [Cursor] of any type.
type Reader interface {
	attach(buffered *atomic.Int64, release func())
	buffer() error
	isDrained() bool
	fail(error)
}

// Source is a query's result that occupies a connection.
type Source[Row any] interface {
	// Read returns io.EOF at the end. The row must not refer to the driver's memory.
	Read() (Row, error)
	Close() error
}

// Cursor streams a result until another statement needs the connection, and then buffers the rest.
type Cursor[Row interface{ Size() int }] struct {
	mu       sync.Mutex
	source   Source[Row] // nil once it is drained
	ahead    []Row
	end      error // follows the rows in ahead
	buffered *atomic.Int64
	release  func()
	// hasBuffered is set once the source may be beyond the row that Next has returned last.
	hasBuffered bool
}

// NewCursor returns a cursor that closes source.
func NewCursor[Row interface{ Size() int }](source Source[Row]) *Cursor[Row] {
	return &Cursor[Row]{source: source}
}

func (c *Cursor[Row]) attach(buffered *atomic.Int64, release func()) {
	c.buffered, c.release = buffered, release
}

// Next returns io.EOF at the end.
func (c *Cursor[Row]) Next() (row Row, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.ahead) == 0 {
		return c.read()
	}
	row, c.ahead[0], c.ahead = c.ahead[0], row, c.ahead[1:]
	c.buffered.Add(-int64(row.Size()))
	return row, nil
}

func (c *Cursor[Row]) read() (row Row, err error) {
	if c.source == nil {
		return row, c.end
	}
	if row, err = c.source.Read(); err != nil {
		if closeErr := c.closeSource(); err == io.EOF {
			err = cmp.Or(closeErr, err)
		}
		c.end = err
	}
	return row, err
}

func (c *Cursor[Row]) closeSource() error {
	if c.source == nil {
		return nil
	}
	err := c.source.Close()
	if c.source = nil; c.release != nil {
		c.release()
	}
	return err
}

// buffer leaves the cursor intact if it fails.
func (c *Cursor[Row]) buffer() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.source != nil {
		if c.buffered.Load() > maxBuffered {
			return Failure(nil, "the statement would need more than %d MiB of another query's rows to be buffered; "+
				"close those rows first, or read them in pages", maxBuffered>>20)
		}
		c.hasBuffered = true
		if row, err := c.read(); err == nil {
			c.ahead = append(c.ahead, row)
			c.buffered.Add(int64(row.Size()))
		}
	}
	return nil
}

func (c *Cursor[Row]) isDrained() bool {
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	return c.source == nil
}

// fail drops the rows that are not buffered.
func (c *Cursor[Row]) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, c.end = c.closeSource(), err
}

// Close also returns an error that was read ahead, as a driver would that discards the remaining rows.
func (c *Cursor[Row]) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, row := range c.ahead {
		c.buffered.Add(-int64(row.Size()))
	}
	err := c.closeSource()
	if c.end != io.EOF {
		err = cmp.Or(c.end, err)
	}
	c.ahead, c.end = nil, io.EOF
	return err
}
