package typed

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode/utf16"
)

// maxSmallFile is far more than a system's whole bundle of CA certificates needs.
const maxSmallFile = 4 << 20

// ReadSmallFile is like [os.ReadFile] for a file of tokens, keys or certificates. It limits the
// size, so that the name of a wrong file cannot exhaust the memory.
func ReadSmallFile(name string) ([]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxSmallFile+1))
	if len(content) > maxSmallFile {
		tooLarge := fmt.Errorf("the file exceeds the limit of %d bytes; check its name", maxSmallFile)
		return nil, &fs.PathError{Op: "read", Path: name, Err: tooLarge}
	}
	return content, err
}

// ReadTextFile reads a file of keys or certificates that may have passed through an editor or a
// Windows shell. It converts UTF-16, and removes byte order marks and the spaces around each line.
func ReadTextFile(name string) ([]byte, error) {
	raw, err := ReadSmallFile(name)
	if err != nil {
		return nil, err
	}
	raw, ok := DecodeText(raw)
	if !ok {
		return nil, fmt.Errorf("%s is not valid UTF-16; save it as UTF-8", name)
	}
	var text []byte
	for line := range bytes.Lines(raw) { // concatenated files have a mark on several lines
		text = append(append(text, bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\ufeff")))...), '\n')
	}
	return text, nil
}

// DecodeText converts UTF-16 with a byte order mark, which Windows PowerShell writes, to UTF-8. It
// returns other input unchanged, and reports false if that has such a mark but an odd length.
func DecodeText(raw []byte) (text []byte, ok bool) {
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(raw) < 2 || order.Uint16(raw) != '\ufeff' {
			continue
		}
		if len(raw)%2 != 0 {
			return raw, false
		}
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		return []byte(string(utf16.Decode(units))), true
	}
	return raw, true
}
