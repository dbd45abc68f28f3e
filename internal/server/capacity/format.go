package capacity

import (
	"fmt"
	"strconv"
	"strings"
)

// Amount formats a value of the quota with the given name, such as "64 GiB" or "12 million".
func Amount(quota string, n float64) string {
	if strings.HasSuffix(quota, "_bytes") {
		return scaled(n, 1024, "bytes", "KiB", "MiB", "GiB", "TiB")
	}
	return Count(n)
}

// Count formats a whole number, in words from a million on.
func Count(n float64) string {
	if n < 1e6 {
		return fmt.Sprintf("%.0f", n)
	}
	return scaled(n/1e6, 1000, "million", "billion")
}

// Size formats a number of bytes in decimal units.
func Size(bytes float64) string { return scaled(bytes, 1000, "bytes", "KB", "MB", "GB", "TB") }

// scaled formats n in the largest unit that fits. Each unit is step times the previous one.
func scaled(n, step float64, units ...string) string {
	for n >= step && len(units) > 1 {
		n, units = n/step, units[1:]
	}
	return Significant(n, 3) + " " + units[0]
}

// Significant rounds n to a number of significant digits, and formats it without an exponent.
func Significant(n float64, digits int) string {
	n, _ = strconv.ParseFloat(strconv.FormatFloat(n, 'g', digits, 64), 64)
	return strconv.FormatFloat(n, 'f', -1, 64)
}
