//go:build faults

package faultpoint

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// DialMap returns a function that maps a node's advertised address to the address to dial. With the
// "faults" build tag, the mapping comes from the environment variable KVNODE_DIAL_MAP, a
// comma-separated list of advertised=dialed pairs, one for each node and port. Tests use it to
// route the traffic between two nodes through a fault-injecting proxy.
func DialMap() (func(string) string, error) {
	dialled := map[string]string{}
	for item := range strings.SplitSeq(os.Getenv("KVNODE_DIAL_MAP"), ",") {
		from, to, ok := strings.Cut(item, "=")
		if !ok && item != "" {
			return nil, fmt.Errorf("KVNODE_DIAL_MAP: %q must be host:port=host:port", item)
		}
		dialled[from] = to
	}
	return func(address string) string { return cmp.Or(dialled[address], address) }, nil
}

// rereadAfter is how long the contents of a fault control file are cached.
const rereadAfter = 50 * time.Millisecond

// controlFileReader returns a function that reads the file named by the given environment variable.
// A missing file reads as empty.
func controlFileReader(variable string) func() string {
	file := os.Getenv(variable)
	var mu sync.Mutex
	var text string
	var read time.Time
	return func() string {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(read) > rereadAfter {
			b, _ := os.ReadFile(file) // a missing file means no fault
			text, read = strings.TrimSpace(string(b)), time.Now()
		}
		return text
	}
}

// Clock returns the system clock. With the "faults" build tag, the clock is skewed as specified in
// the file named by the environment variable KVNODE_CLOCK_OFFSET_FILE. For example, "-1h" sets the
// clock back by an hour, and "-1h 10ms" also makes it gain 10 ms per second from then on. This hook
// is needed because the Go runtime's clock cannot be faked from outside the process.
func Clock() func() time.Time {
	read := controlFileReader("KVNODE_CLOCK_OFFSET_FILE")
	var mu sync.Mutex
	var text string
	var since time.Time
	var offset, gain time.Duration
	return func() time.Time {
		mu.Lock()
		defer mu.Unlock()
		now := time.Now()
		if t := read(); t != text {
			text, since = t, now
			first, second, _ := strings.Cut(t, " ")
			offset, _ = time.ParseDuration(first) // an invalid duration counts as 0
			gain, _ = time.ParseDuration(second)
		}
		return now.Add(offset + time.Duration(now.Sub(since).Seconds()*float64(gain)))
	}
}

// FreeSpace returns the measured free space of a data directory's file system. With the "faults"
// build tag, the result is at most the number of bytes in the file named by the environment
// variable KVNODE_DISK_FREE_FILE. Writes still succeed: only the node's measurement changes.
func FreeSpace(measured uint64) uint64 {
	text, _ := os.ReadFile(os.Getenv("KVNODE_DISK_FREE_FILE")) // a missing file means no fault
	limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return measured
	}
	return min(measured, limit)
}

var faultPointFile = sync.OnceValue(func() func() string { return controlFileReader("KVNODE_FAULT_POINT_FILE") })

// Hit injects the fault, if any, that is configured for p in the file named by the environment
// variable KVNODE_FAULT_POINT_FILE. If the file contains "POINT crash", Hit kills the process,
// after removing the file so that the restarted process does not crash too. If it contains a
// duration, as in "POINT 200ms", Hit sleeps that long on every call.
func Hit(p Point) {
	name, action, _ := strings.Cut(faultPointFile()(), " ")
	if name != string(p) {
		return
	}
	if d, err := time.ParseDuration(action); err == nil {
		time.Sleep(d)
	} else if action == "crash" && os.Remove(os.Getenv("KVNODE_FAULT_POINT_FILE")) == nil {
		self, _ := os.FindProcess(os.Getpid())
		_ = self.Kill() // a process can always kill itself
		select {}
	}
}
