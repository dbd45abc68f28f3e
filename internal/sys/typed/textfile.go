package typed

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/kvonce/kvonce/internal/sys/textstream"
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
	decoded, err := io.ReadAll(textstream.Decode(bytes.NewReader(raw)))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	var text []byte
	for line := range bytes.Lines(decoded) { // concatenated files have a mark on several lines
		text = append(append(text, bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\ufeff")))...), '\n')
	}
	return text, nil
}
