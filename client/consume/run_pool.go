package consume

import "sync/atomic"

// goroutinePool runs any number of functions concurrently, reusing idle goroutines where possible.
// A new goroutine for each message would have to grow its stack, which takes as long as running the
// function itself.
type goroutinePool struct {
	work    chan func()
	maxIdle int64
	idle    atomic.Int64
}

func newGoroutinePool(maxIdle int) *goroutinePool {
	return &goroutinePool{work: make(chan func()), maxIdle: int64(maxIdle)}
}

// start runs f on a pooled goroutine and never blocks. It must not be called after the pool is
// closed.
func (p *goroutinePool) start(f func()) {
	select {
	case p.work <- f:
	default:
		go p.serve(f)
	}
}

func (p *goroutinePool) serve(first func()) {
	for f := first; f != nil; f = p.next() {
		f()
	}
}

// next waits for more work. It returns nil if the goroutine should exit.
func (p *goroutinePool) next() func() {
	defer p.idle.Add(-1)
	if p.idle.Add(1) > p.maxIdle {
		return nil
	}
	return <-p.work
}

func (p *goroutinePool) close() { close(p.work) }
