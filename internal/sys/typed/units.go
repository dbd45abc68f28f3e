package typed

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// The errors in this file do not repeat the input. They continue a sentence that the caller begins,
// such as `--ttl is "5", `.
var (
	errDuration = errors.New("must be a duration with a unit, such as 500ms, 90s, 24h or 30d")
	errSize     = errors.New("must be a size, such as 4096, 64KiB or 8GiB")
)

const day = 24 * time.Hour

var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond,
	"ms": time.Millisecond, "s": time.Second, "m": time.Minute, "h": time.Hour, "d": day, "w": 7 * day,
}

var sizeUnits = map[string]int64{
	"": 1, "b": 1, "kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12,
	"kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40,
	"ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40,
}

var (
	quantity     = regexp.MustCompile(`^(\d+\.?\d*|\.\d+) *(\pL*)`)
	calendarUnit = regexp.MustCompile(`^(M|(?i:mo|months?|y|years?))$`)
)

// maxQuantity is the maximum length of a quantity, in characters. It limits the cost of exact
// arithmetic on untrusted input.
const maxQuantity = 100

// cutQuantity splits off a leading decimal number and its unit. The result n is nil if the text
// does not start with a number.
func cutQuantity(text string) (n *big.Rat, unit, rest string) {
	m := quantity.FindStringSubmatch(text)
	if m == nil || len(text) > maxQuantity {
		return nil, "", text
	}
	n, _ = new(big.Rat).SetString(m[1])
	return n, m[2], text[len(m[0]):]
}

// Duration parses the same formats as time.ParseDuration, plus days (d, 24 hours) and weeks (w), as
// in 1d12h. It ignores spaces and letter case, but rejects the unit M, which could mean minutes or
// months.
func Duration(text string) (time.Duration, error) {
	text = strings.Join(strings.Fields(text), "")
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	text, negative := strings.CutPrefix(text, "-")
	if !negative {
		text = strings.TrimPrefix(text, "+")
	}
	sum, err := sumNanoseconds(text)
	switch {
	case err != nil:
		return 0, err
	case !sum.IsInt64():
		return 0, errors.New("must be at most 106751d (about 292 years)")
	case negative:
		sum.Neg(sum)
	}
	return time.Duration(sum.Int64()), nil
}

func sumNanoseconds(text string) (*big.Int, error) {
	var sum big.Rat
	for {
		n, unit, rest := cutQuantity(text)
		scale, known := durationUnits[strings.ToLower(unit)]
		switch {
		case calendarUnit.MatchString(unit):
			return nil, fmt.Errorf("but the unit %q is ambiguous; use m for minutes or d for days", unit)
		case n == nil || !known:
			return nil, errDuration
		}
		sum.Add(&sum, n.Mul(n, big.NewRat(int64(scale), 1)))
		if text = rest; text == "" {
			return new(big.Int).Quo(sum.Num(), sum.Denom()), nil
		}
	}
}

// Size parses a number of bytes with an optional, case-insensitive unit. The units KiB through TiB
// (or Ki through Ti) are powers of 1024, and KB through TB are powers of 1000. The single letters K
// through T are ambiguous and are rejected.
func Size(text string) (uint64, error) {
	if n, err := Uint(text); err == nil {
		return n, nil
	}
	n, unit, rest := cutQuantity(strings.TrimSpace(text))
	unit = strings.ToLower(unit)
	switch {
	// Reject a decimal point without a unit, because 4.000 may mean 4000.
	case n == nil || rest != "" || (unit == "" && strings.Contains(text, ".")):
		return 0, errSize
	case sizeUnits[unit+"ib"] != 0:
		return 0, fmt.Errorf("but the unit is ambiguous; use %[1]siB (base 1024) or %[1]sB (base 1000)",
			strings.ToUpper(unit))
	case sizeUnits[unit] == 0:
		return 0, errSize
	}
	n.Mul(n, big.NewRat(sizeUnits[unit], 1))
	if !n.IsInt() {
		return 0, errors.New("must be a whole number of bytes; use a smaller unit")
	}
	if !n.Num().IsUint64() {
		return 0, errors.New("must be less than 2^64 bytes")
	}
	return n.Num().Uint64(), nil
}

// Bool parses true, t, yes, on or 1, and their opposites, in any letter case.
func Bool(text string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "on", "1":
		return true, nil
	case "false", "f", "no", "off", "0":
		return false, nil
	}
	return false, errors.New("must be true or false")
}

// Enum returns the value that matches the text, ignoring letter case. The caller must pass at least
// two values.
func Enum(text string, values ...string) (string, error) {
	for _, v := range values {
		if Name(text) == Name(v) {
			return v, nil
		}
	}
	last := len(values) - 1
	return "", fmt.Errorf("must be %s or %s", strings.Join(values[:last], ", "), values[last])
}

// Name normalizes an identifier, such as a setting name, to lower case with underscores.
func Name(text string) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimSpace(text)), "-", "_")
}

// Setting parses the value of a cluster setting that has the given unit (see fsm.SettingInfo). A
// plain integer is always accepted, and is interpreted in that unit.
func Setting(unit, text string) (uint64, error) {
	n, err := Uint(text)
	switch {
	case err == nil:
		return n, nil
	case errors.Is(err, strconv.ErrRange):
		return 0, errors.New("must be less than 2^64")
	case unit == "bytes":
		return Size(text)
	case unit == "milliseconds":
		return milliseconds(text)
	case unit == "0 or 1":
		on, err := Bool(text)
		if on {
			return 1, nil
		}
		return 0, err
	}
	return 0, errors.New("must be a non-negative integer")
}

func milliseconds(text string) (uint64, error) {
	d, err := Duration(text)
	if d < 0 || d%time.Millisecond != 0 {
		return 0, errors.New("must be a whole, non-negative number of milliseconds")
	}
	return uint64(d.Milliseconds()), err
}
