package kvjson

import "time"

// timeLayout is RFC 3339 with a fixed width, so that times sort as text.
const timeLayout = "2006-01-02T15:04:05.000Z07:00"

// Time sets a field to a time in UTC. It omits the zero time, which means unknown.
func (o Object) Time(name string, t time.Time) {
	if !t.IsZero() {
		o[name] = t.UTC().Format(timeLayout)
	}
}

// unixMs is like Time for a time in Unix milliseconds, where 0 means unknown.
func (o Object) unixMs(name string, ms uint64) {
	if ms != 0 {
		o.Time(name, time.UnixMilli(int64(ms)))
	}
}
