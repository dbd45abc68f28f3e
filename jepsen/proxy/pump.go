package proxy

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"time"
)

// forever is a timeout that never expires.
const forever = time.Duration(1<<63 - 1)

// dropWindow is how long a dropped connection discards data before it is reset.
const dropWindow = 20 * time.Millisecond

// write forwards queued chunks until the stream ends. It returns nil if the source closed cleanly.
func (f *pump) write() error {
	for {
		if err := f.refreshSetting(); err != nil {
			return err
		}
		var timer <-chan time.Time
		if f.dropping {
			timer = time.After(time.Until(f.resetAt))
		}
		select {
		case p := <-f.queue:
			if last, err := f.forward(p); last || err != nil {
				return err
			}
		case <-f.setting.replaced:
		case <-timer:
			return errReset
		case <-f.conn.ctx.Done():
			return nil
		}
	}
}

// refreshSetting loads the current setting. It returns errReset if a cut has ended and the
// connection lost data during that cut.
func (f *pump) refreshSetting() error {
	if s := f.conn.proxy.flows[f.direction].current.Load(); s != f.setting {
		f.setting, f.held = s, false
	}
	if f.lostData && !f.setting.Cut {
		return errReset
	}
	return nil
}

// forward delivers, delays or discards one chunk, according to the current setting. It reports
// whether the stream has ended.
func (f *pump) forward(p chunk) (last bool, err error) {
	delay := time.Duration(-1) // negative until chosen
	for {
		if err := f.refreshSetting(); err != nil {
			return false, err
		}
		s := f.setting
		if delay < 0 && s.Delay+s.Jitter > 0 {
			delay = s.Delay + time.Duration(rand.Float64()*float64(s.Jitter))
		}
		switch elapsed := time.Since(p.at); {
		case s.Cut:
			f.lostData = true
			f.discard(p)
			return false, nil
		case s.Stall || f.holds(p):
			err = f.wait(forever)
		case s.Delay+s.Jitter > 0 && elapsed < delay:
			err = f.wait(delay - elapsed)
		default:
			return f.emit(p)
		}
		if err != nil {
			return false, err
		}
	}
}

// holds reports whether Flow.Hold stalls this connection, because p or an earlier chunk matched.
func (f *pump) holds(p chunk) bool {
	s := f.setting
	f.held = f.held || (s.Hold != "" && bytes.Contains(p.bytes, []byte(s.Hold)) && s.holding.CompareAndSwap(false, true))
	return f.held
}

// discard drops a chunk. If the chunk marks the end of the stream, the peer does not see the
// connection close until the cut ends.
func (f *pump) discard(p chunk) {
	f.conn.proxy.count(func(s *Stats) { s.Discarded[f.direction] += int64(len(p.bytes)) })
}

// wait blocks for d, or until the setting changes.
func (f *pump) wait(d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-f.setting.replaced:
	case <-f.conn.ctx.Done():
		return net.ErrClosed
	}
	return nil
}

// emit writes a chunk to dst, or discards it if the connection is being dropped.
func (f *pump) emit(p chunk) (last bool, err error) {
	if !f.dropping && rand.Float64() < f.setting.Drop {
		f.dropping, f.resetAt = true, time.Now().Add(dropWindow)
		f.conn.proxy.count(func(s *Stats) { s.Dropped++ })
	}
	switch {
	case f.dropping:
		f.discard(p)
		return false, nil
	case p.err != nil && errors.Is(p.err, io.EOF):
		return true, f.dst.CloseWrite()
	case p.err != nil:
		return true, p.err
	}
	return false, f.send(p.bytes)
}

// send writes b to dst, subject to the rate limit.
func (f *pump) send(b []byte) error {
	if rate := f.setting.BytesPerSecond; rate > 0 {
		if err := f.wait(time.Duration(float64(len(b)) / float64(rate) * float64(time.Second))); err != nil {
			return err
		}
	}
	// Count the bytes before the peer can receive them.
	f.conn.proxy.count(func(s *Stats) { s.Passed[f.direction] += int64(len(b)) })
	_, err := f.dst.Write(b)
	return err
}
