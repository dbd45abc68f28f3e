package multiplex

import (
	"sync"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// workers is a pool that runs calls on up to maxRunning goroutines. The goroutines are reused,
// because growing a new stack costs as much as decoding a small request.
type workers struct {
	run     func(*kvoncev1.MultiplexedCall)
	idle    chan *kvoncev1.MultiplexedCall
	done    <-chan struct{}
	wg      *sync.WaitGroup
	started int
}

// start passes a call to a worker, and blocks while all workers are busy. Only one goroutine may
// use this method.
func (w *workers) start(call *kvoncev1.MultiplexedCall) {
	select {
	case w.idle <- call:
		return
	default:
	}
	if w.started < maxRunning {
		w.started++
		w.wg.Go(func() { w.work(call) })
		return
	}
	select {
	case w.idle <- call:
	case <-w.done:
	}
}

func (w *workers) work(call *kvoncev1.MultiplexedCall) {
	for {
		w.run(call)
		select {
		case call = <-w.idle:
		case <-w.done:
			return
		}
	}
}
