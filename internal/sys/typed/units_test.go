package typed

import (
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSettingValuesAreParsedInTheirUnit(t *testing.T) {
	for unit, cases := range map[string]map[string]uint64{
		"bytes": {
			"4096": 4096, "0x1B": 27, "0B": 0, "010KiB": 10 << 10, "8GiB": 8 << 30, " 8 gib\r": 8 << 30,
			"8Gi": 8 << 30, "8GB": 8e9, "1.5MiB": 3 << 19, "18446744073709551615B": math.MaxUint64,
		},
		"milliseconds": {
			"1500": 1500, "0x30d": 0x30d, "1.5s": 1500, "30d": 30 * 864e5, "1D 12H": 36 * 36e5,
			".5d": 12 * 36e5, "2w": 14 * 864e5, "09d": 9 * 864e5, "5MS": 5,
		},
		"0 or 1": {"1": 1, "tRuE": 1, "on": 1, "False": 0, "no": 0},
	} {
		for text, want := range cases {
			got, err := Setting(unit, text)
			require.NoError(t, err, text)
			require.Equal(t, want, got, text)
		}
	}
}

func TestErrorsForInvalidSettingsExplainTheCause(t *testing.T) {
	for unit, cases := range map[string]map[string]string{
		"bytes": {
			"8G": "ambiguous; use GiB", "16777216TiB": "less than 2^64", "0.1KiB": "whole number",
			"1,5GiB": "a size", "4.000": "a size", "-1KiB": "a size", "30d": "a size", "": "a size",
		},
		"milliseconds": {
			"1M": "ambiguous", "1y": "ambiguous", "106752d": "at most", "2562048h": "at most",
			"1d12": "with a unit", "1d-2h": "with a unit", "d": "with a unit", "": "with a unit",
			"-1d": "non-negative", "1500us": "whole",
		},
		"0 or 1": {"maybe": "true or false"},
		"count":  {"1KiB": "integer", "true": "integer", "18446744073709551616": "less than 2^64"},
	} {
		for text, cause := range cases {
			_, err := Setting(unit, text)
			require.ErrorContains(t, err, cause, text)
		}
	}
}

func TestUnitConversionIsExactOrReportsOverflow(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		days, rest := random.Int64N(150_000), time.Duration(random.Int64N(int64(day)))
		want, overflow := time.ParseDuration(fmt.Sprintf("%dh%v", 24*days, rest))
		got, err := Duration(fmt.Sprintf("%dd%v", days, rest))
		require.Equal(t, overflow != nil, err != nil, days)
		require.Equal(t, want, got)

		n, power := random.Uint64()>>random.IntN(64), random.IntN(4)
		high, low := bits.Mul64(n, 1024<<(10*power))
		size, err := Size(fmt.Sprintf("%d%ciB", n, "KMGT"[power]))
		require.Equal(t, high != 0, err != nil, n)
		require.True(t, err != nil || size == low, n)
	}
}

// No input causes a panic. Duration returns the same value as time.ParseDuration, and Setting
// returns the same value as Uint, for any input that the simpler parser accepts.
func TestUnitParsersAgreeWithPlainParsersOnRandomInput(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	parts := strings.Split("0|1|9|99999999999|.|,|_|-|+| |0x|e|d|h|m|M|s|µs|B|Gi|\xff", "|")
	for range 10_000 {
		text := ""
		for range random.IntN(6) {
			text += parts[random.IntN(len(parts))]
		}
		d, err := Duration(text)
		if want, invalid := time.ParseDuration(strings.ReplaceAll(text, " ", "")); invalid == nil {
			require.True(t, err == nil && d == want, text)
		}
		for _, unit := range []string{"bytes", "milliseconds", "0 or 1", "count"} {
			n, err := Setting(unit, text)
			if want, invalid := Uint(text); invalid == nil {
				require.True(t, err == nil && n == want, text)
			}
		}
	}
}
