package transfer

import (
	"bufio"
	"crypto/sha256"
	"encoding/json"
	"io"
	"iter"

	"github.com/kvonce/kvonce/client/inboxfile"
)

const endType = "end"

// Export writes a file, and returns the number of its items. After an error, the file has no last
// line, so that no import accepts it.
func Export(w io.Writer, h Header, items iter.Seq2[Item, error], o inboxfile.ExportOptions) (count uint64, _ error) {
	const cannotWrite = "cannot write the export"
	out, sum := bufio.NewWriterSize(w, 64<<10), sha256.New()
	lines := json.NewEncoder(io.MultiWriter(out, sum))
	h.Format, h.Version, h.Live = formatName, formatVersion, o.Live
	_ = lines.Encode(h) // The buffer repeats its first error for each later call.
	for item, err := range items {
		if err != nil {
			return count, err
		}
		if err := lines.Encode(&item); err != nil {
			return count, ioFailure(ExportOp, cannotWrite, err)
		}
		if count++; o.OnProgress != nil {
			o.OnProgress(inboxfile.Progress{Phase: inboxfile.Exporting, Done: count})
		}
	}
	_ = lines.Encode(footer{Type: endType, Items: count, SHA256: sum.Sum(nil)})
	return count, ioFailure(ExportOp, cannotWrite, out.Flush())
}
