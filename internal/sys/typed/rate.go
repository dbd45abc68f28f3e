package typed

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	ratePattern = regexp.MustCompile(`^\+?(\d*\.?\d+|[1-9]\d{0,2}(?:[,_ ]\d{3})+(?:\.\d+)?)` +
		` ?(M|(?i:k|million|billion))? ?(?i:msgs?|messages?)? ?(?:(?:/|(?i:per)) ?(.+))?$`)
	// In many countries, 1.500 means 1500.
	ambiguousPoint = regexp.MustCompile(`^[1-9]\d{0,2}\.\d{3}$`)
	digitGroups    = strings.NewReplacer(",", "", "_", "", " ", "")

	rateScales  = map[string]float64{"": 1, "k": 1e3, "m": 1e6, "million": 1e6, "billion": 1e9}
	ratePeriods = map[string]time.Duration{
		"": time.Second, "sec": time.Second, "second": time.Second, "min": time.Minute, "minute": time.Minute,
		"hr": time.Hour, "hour": time.Hour, "day": day, "week": 7 * day,
	}

	errRate = errors.New("must be a positive rate, such as 200/s, 0.5/s, 12k/min or 5M/day")
)

// Rate parses a positive number of messages per period, such as 200/s or "5 million per day", and
// returns it per second. The default period is a second.
func Rate(text string) (float64, error) {
	m := ratePattern.FindStringSubmatch(strings.Join(strings.Fields(text), " "))
	if m == nil || len(text) > maxQuantity {
		return 0, errRate
	}
	if ambiguousPoint.MatchString(m[1]) {
		return 0, errors.New("but the point is ambiguous; omit it for thousands, or append a 0 for a fraction")
	}
	n, err := strconv.ParseFloat(digitGroups.Replace(m[1]), 64)
	period := ratePeriod(m[3])
	if err != nil || n == 0 || period <= 0 {
		return 0, errRate
	}
	return n * rateScales[strings.ToLower(m[2])] / period.Seconds(), nil
}

// ratePeriod parses a unit of time or a duration. It returns 0 if the text is neither.
func ratePeriod(text string) time.Duration {
	if d, ok := ratePeriods[strings.ToLower(text)]; ok {
		return d
	}
	if _, ok := durationUnits[strings.ToLower(text)]; ok {
		text = "1" + text
	}
	d, _ := Duration(text)
	return d
}
