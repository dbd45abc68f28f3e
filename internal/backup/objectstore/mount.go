package objectstore

import (
	"context"
	"sync"
)

// maxAbandoned is the number of abandoned calls at which no more calls start. Each holds a thread.
const maxAbandoned = 4

// mount makes file system calls, which cannot be cancelled, in goroutines that the caller can
// abandon. The zero value is ready for use.
type mount struct {
	mu        sync.Mutex
	abandoned int
	returned  chan struct{} // if not nil, closed when an abandoned call returns
}

// run calls f and waits for it, until ctx ends or the call stalls. After an error, f may still be
// running, so the caller must not use what f writes.
func (m *mount) run(ctx context.Context, f func() error) error {
	ctx, timer := withStallTimer(ctx)
	defer timer.Close()
	done, err := m.start(ctx, f)
	if err != nil {
		return err
	}
	return await(ctx, done)
}

// start calls f in a goroutine, which counts as abandoned from when ctx ends until f returns.
func (m *mount) start(ctx context.Context, f func() error) (<-chan error, error) {
	if err := m.admit(ctx); err != nil {
		return nil, err
	}
	counted := make(chan struct{})
	stop := context.AfterFunc(ctx, func() { m.count(1); close(counted) })
	done := make(chan error, 1)
	go func() {
		err := f()
		if !stop() {
			<-counted
			m.count(-1)
		}
		done <- err
	}()
	return done, nil
}

func (m *mount) admit(ctx context.Context) error {
	for ctx.Err() == nil {
		m.mu.Lock()
		if m.returned == nil {
			m.returned = make(chan struct{})
		}
		full, returned := m.abandoned >= maxAbandoned, m.returned
		m.mu.Unlock()
		if !full {
			return nil
		}
		select {
		case <-returned:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

func (m *mount) count(change int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.abandoned += change; change < 0 && m.returned != nil {
		close(m.returned)
		m.returned = nil
	}
}

func await(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
