package replica

import (
	"errors"
	"log/slog"
	"path"
	"runtime/pprof"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// maxStackBytes keeps the stacks from displacing other lines in the queue of the log.
const maxStackBytes = 512 << 10

// LogGoroutinesIfStuck logs the stacks of all goroutines if a fatal error means that something hangs.
func LogGoroutinesIfStuck(log *slog.Logger, err error) {
	_, logHangs := errors.AsType[*raftguard.DiskStallError](err)
	_, archiveHangs := errors.AsType[*archive.StallError](err)
	_, transferHangs := errors.AsType[*raftguard.StuckTransferError](err)
	if logHangs || archiveHangs || transferHangs {
		logGoroutines(log)
	}
}

// logGoroutines logs each distinct stack on its own line, because log collectors cut long lines.
// The rarest stacks come first, because one goroutine is usually what the others wait for.
func logGoroutines(log *slog.Logger) {
	var profile strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // a Builder never fails
	stacks, logged := strings.Split(strings.TrimSpace(profile.String()), "\n\n"), 0
	for _, stack := range slices.Backward(stacks) {
		count, frames := summarizeStack(stack)
		if logged += len(frames); logged > maxStackBytes {
			return
		}
		log.Warn("goroutines of the stuck node", "count", count, "stack", frames)
	}
}

// summarizeStack converts one record of a goroutine profile, which has a line "COUNT @ ADDRESSES"
// and then a line "# ADDRESS FUNCTION FILE" for each frame.
func summarizeStack(record string) (count, frames string) {
	var list []string
	for line := range strings.Lines(record) {
		switch f := strings.Fields(line); {
		case len(f) > 1 && f[1] == "@":
			count = f[0]
		case len(f) > 3 && f[0] == "#" && strings.HasPrefix(f[1], "0x"):
			function, _, _ := strings.Cut(path.Base(f[2]), "+0x")
			list = append(list, function+" "+path.Base(f[len(f)-1]))
		}
	}
	return count, strings.Join(list, " < ")
}
