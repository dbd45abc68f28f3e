package typed

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"unicode/utf16"
)

// ReadTextFile reads a file of keys or certificates that may have passed through an editor or a
// Windows shell. It converts UTF-16, and removes byte order marks and the spaces around each line.
func ReadTextFile(name string) ([]byte, error) {
	raw, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(raw) < 2 || order.Uint16(raw) != '\ufeff' {
			continue
		}
		if len(raw)%2 != 0 {
			return nil, fmt.Errorf("%s is not valid UTF-16; save it as UTF-8", name)
		}
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		raw = []byte(string(utf16.Decode(units)))
	}
	var text []byte
	for line := range bytes.Lines(raw) { // concatenated files have a mark on several lines
		text = append(append(text, bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\ufeff")))...), '\n')
	}
	return text, nil
}
