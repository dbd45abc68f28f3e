package textstream

import (
	"encoding/binary"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

const (
	highSurrogate = 0xd83d
	lowSurrogate  = 0xde00
)

// encoded returns a byte order mark, followed by the code units.
func encoded(order binary.AppendByteOrder, units ...uint16) string {
	raw := order.AppendUint16(nil, '\ufeff')
	for _, unit := range units {
		raw = order.AppendUint16(raw, unit)
	}
	return string(raw)
}

func decoded(r io.Reader) (string, error) {
	text, err := io.ReadAll(Decode(r))
	return string(text), err
}

func TestWellFormedInputKeepsEveryCharacter(t *testing.T) {
	for raw, want := range map[string]string{
		"":                           "",
		"\xff":                       "\xff",
		"caf\xe9 \ufffd":             "caf\xe9 \ufffd",
		"\ufeffcaf\xe9":              "caf\xe9",
		encoded(binary.LittleEndian): "",
		encoded(binary.LittleEndian, 'a', '\ufffd', '\ufeff'):  "a\ufffd\ufeff",
		encoded(binary.BigEndian, highSurrogate, lowSurrogate): "\U0001f600",
	} {
		text, err := decoded(strings.NewReader(raw))
		require.NoError(t, err, "%q", raw)
		require.Equal(t, want, text)
	}
}

// The text before the error lets a parser report the line.
func TestMalformedUTF16EndsTheTextWithAnError(t *testing.T) {
	for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
		for name, raw := range map[string]string{
			"odd length":          encoded(order, 'a') + "b",
			"lone high surrogate": encoded(order, 'a', highSurrogate, 'b'),
			"lone low surrogate":  encoded(order, 'a', lowSurrogate, 'b'),
			"two low surrogates":  encoded(order, 'a', lowSurrogate, lowSurrogate),
			"swapped surrogates":  encoded(order, 'a', lowSurrogate, highSurrogate),
			"truncated pair":      encoded(order, 'a', highSurrogate),
			"truncated low half":  encoded(order, 'a', highSurrogate) + "\xde",
		} {
			text, err := decoded(strings.NewReader(raw))
			require.ErrorIs(t, err, errUTF16, name)
			require.Equal(t, "a", text, name)
		}
	}
}

func TestReadErrorIsNotReportedAsTruncation(t *testing.T) {
	start := strings.NewReader(encoded(binary.LittleEndian, 'a', highSurrogate))
	_, err := decoded(io.MultiReader(start, iotest.ErrReader(io.ErrClosedPipe)))
	require.ErrorIs(t, err, io.ErrClosedPipe)
}

func TestResultDoesNotDependOnBufferBoundaries(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const unitsPerBuffer = 2048
		padding := rapid.IntRange(unitsPerBuffer-8, unitsPerBuffer).Draw(t, "padding")
		unit := rapid.SampledFrom([]uint16{'a', '\ufffd', 0xfdff, highSurrogate, lowSurrogate})
		units := append(slices.Repeat([]uint16{'a'}, padding), rapid.SliceOfN(unit, 0, 6).Draw(t, "units")...)
		var input io.Reader = strings.NewReader(encoded(binary.LittleEndian, units...))
		if rapid.Bool().Draw(t, "short reads") {
			input = iotest.OneByteReader(input)
		}

		text, err := decoded(input)
		runes := utf16.Decode(units)
		if wellFormed := slices.Equal(utf16.Encode(runes), units); !wellFormed {
			require.ErrorIs(t, err, errUTF16)
			return
		}
		require.NoError(t, err)
		require.Equal(t, string(runes), text)
	})
}
