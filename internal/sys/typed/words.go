package typed

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

var spelledUnits = []struct {
	name string
	size time.Duration
}{{"day", day}, {"hour", time.Hour}, {"minute", time.Minute}, {"second", time.Second}, {"millisecond", time.Millisecond}}

// InWords spells out a duration, as in "1 day 12 hours", so that a reader notices a mistaken unit.
func InWords(d time.Duration) string {
	var parts []string
	for _, unit := range spelledUnits {
		if n := int64(d / unit.size); n == 1 {
			parts = append(parts, "1 "+unit.name)
		} else if n > 1 {
			parts = append(parts, fmt.Sprintf("%d %ss", n, unit.name))
		}
		d %= unit.size
	}
	return cmp.Or(strings.Join(parts, " "), "0 seconds")
}

// Roughly spells out a remaining time in a single unit, rounded down to at least a minute.
func Roughly(d time.Duration) string {
	switch {
	case d >= 3*day:
		return InWords(d.Truncate(day))
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", int64(d/time.Hour))
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", int64(d/time.Minute))
	}
	return "1 minute"
}
