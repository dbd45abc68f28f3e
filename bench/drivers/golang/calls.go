package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

// Only some interfaces have these calls. A job for another one makes the driver panic.
type (
	watcher interface {
		// watch returns once the watch is established, which then lasts until ctx is done.
		watch(ctx context.Context, key string) (nextValue, error)
	}
	locker interface {
		lockAndUnlock(ctx context.Context, name string) error
	}
	counter interface {
		count(ctx context.Context, prefix string) (int, error)
	}
	program interface {
		listJSON(ctx context.Context, prefix string) (int, error)
		start(ctx context.Context) error
	}
)

// nextValue waits for the next event of a watch, and returns its value.
type nextValue func() ([]byte, error)

// caller makes the calls of one job, and checks their results.
type caller struct {
	protocol.Job
	store   store
	open    opener
	value   []byte
	txnKeys []string
	events  nextValue
}

func newCaller(ctx context.Context, job protocol.Job, s store, open opener) (c *caller, err error) {
	c = &caller{Job: job, store: s, open: open}
	if c.value, err = os.ReadFile(job.ValueFile); err != nil {
		return nil, err
	}
	switch job.Call {
	case protocol.Txn:
		c.txnKeys = []string{job.Key}
		for i := 1; i < job.Count; i++ {
			c.txnKeys = append(c.txnKeys, job.Key+strconv.Itoa(i))
		}
	case protocol.Event:
		c.events, err = s.(watcher).watch(ctx, job.Key)
	}
	return c, err
}

// call makes one call, and returns its latency.
func (c *caller) call(ctx context.Context) (time.Duration, error) {
	switch c.Call {
	case protocol.GetAfterPut:
		return c.readAfterPut(ctx, func() ([]byte, error) { return c.store.get(ctx, c.Key) })
	case protocol.Event:
		return c.readAfterPut(ctx, c.events)
	}
	start := time.Now()
	err := c.callTimedAsAWhole(ctx)
	return time.Since(start), err
}

func (c *caller) callTimedAsAWhole(ctx context.Context) error {
	switch c.Call {
	case protocol.Put:
		return c.store.put(ctx, c.Key, c.value)
	case protocol.Get:
		return expectValue(c.value, func() ([]byte, error) { return c.store.get(ctx, c.Key) })
	case protocol.Txn:
		return c.store.putAll(ctx, c.txnKeys, c.value)
	case protocol.Lock:
		return c.store.(locker).lockAndUnlock(ctx, c.Key)
	case protocol.Watch:
		return c.watchOnce(ctx)
	case protocol.List:
		return c.expectCount(c.store.list(ctx, c.Key))
	case protocol.ListJSON:
		return c.expectCount(c.store.(program).listJSON(ctx, c.Key))
	case protocol.Count:
		return c.expectCount(c.store.(counter).count(ctx, c.Key))
	case protocol.Open:
		return c.putThroughNewClient(ctx)
	case protocol.Start:
		return c.store.(program).start(ctx)
	}
	return errors.ErrUnsupported
}

// readAfterPut puts a new value, and returns how long it then takes to read it.
func (c *caller) readAfterPut(ctx context.Context, read func() ([]byte, error)) (time.Duration, error) {
	value := []byte(rand.Text())
	if err := c.store.put(ctx, c.Key, value); err != nil {
		return 0, err
	}
	start := time.Now()
	err := expectValue(value, read)
	return time.Since(start), err
}

func (c *caller) watchOnce(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events, err := c.store.(watcher).watch(ctx, c.Key)
	if err != nil {
		return err
	}
	_, err = c.readAfterPut(ctx, events)
	return err
}

func (c *caller) putThroughNewClient(ctx context.Context) error {
	s, err := c.open(c.Job)
	if err != nil {
		return err
	}
	err = s.put(ctx, c.Key, c.value)
	return errors.Join(err, s.(io.Closer).Close())
}

func expectValue(want []byte, read func() ([]byte, error)) error {
	got, err := read()
	if err == nil && !bytes.Equal(got, want) {
		return fmt.Errorf("got the value %.40q, but expected %.40q", got, want)
	}
	return err
}

func (c *caller) expectCount(got int, err error) error {
	if err == nil && got != c.Count {
		return fmt.Errorf("found %d keys, but expected %d", got, c.Count)
	}
	return err
}
