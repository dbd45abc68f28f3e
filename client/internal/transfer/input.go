package transfer

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"os"
	"sync"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/keyfile"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/textstream"
)

// input starts a pass over the items of an import. The header is nil for a list of keys.
type input func() (*Header, iter.Seq2[Item, error], error)

// Import imports an export or a list of keys. It reads the input twice, so it first copies one that
// cannot seek to a temporary file. The caller must set o.OnWarning.
func Import(ctx context.Context, t Target, r io.Reader, o inboxfile.ImportOptions) (inboxfile.Report, error) {
	file, start := seekable(r)
	if file == nil {
		copied, err := os.CreateTemp("", "kvonce-import-")
		if err != nil {
			return inboxfile.Report{}, ioFailure(ImportOp, "cannot create a temporary file; set TMPDIR, or import a file", err)
		}
		if os.Remove(copied.Name()) != nil { // Windows cannot remove an open file.
			defer os.Remove(copied.Name())
		}
		defer copied.Close()
		if err := copyInput(ctx, copied, r, o.OnProgress); err != nil {
			return inboxfile.Report{}, ioFailure(ImportOp, "cannot copy the input to a temporary file", err)
		}
		file = copied
	}
	var warned sync.Once
	onOpenLine := func(key Text) {
		warned.Do(func() {
			o.OnWarning(fmt.Sprintf("the last line, with the key %.60q, has no line ending; "+
				"if the file was cut short, that key may be incomplete, and belong to another message", key))
		})
	}
	return run(ctx, t, o, func() (*Header, iter.Seq2[Item, error], error) {
		if _, err := file.Seek(start, io.SeekStart); err != nil {
			return nil, nil, ioFailure(ImportOp, "cannot read the input", err)
		}
		return parse(file, o, onOpenLine)
	})
}

// seekable returns r and its position, or nil if it cannot seek.
func seekable(r io.Reader) (io.ReadSeeker, int64) {
	if f, ok := r.(*os.File); ok { // On Windows, seeking in a pipe appears to succeed.
		if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
			return nil, 0
		}
	}
	if file, ok := r.(io.ReadSeeker); ok {
		if position, err := file.Seek(0, io.SeekCurrent); err == nil {
			return file, position
		}
	}
	return nil, 0
}

func copyInput(ctx context.Context, w io.Writer, r io.Reader, onProgress func(inboxfile.Progress)) error {
	for total := uint64(0); ctx.Err() == nil; {
		n, err := io.CopyN(w, r, 64<<10)
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if total += uint64(n); onProgress != nil {
			onProgress(inboxfile.Progress{Phase: inboxfile.Reading, Done: total})
		}
	}
	return context.Cause(ctx)
}

// tailReader remembers the last byte that it has read.
type tailReader struct {
	io.Reader
	last byte
}

func (r *tailReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.last = p[n-1]
	}
	return n, err
}

// parse calls onOpenLine with the last key of a list that does not end with a line ending.
func parse(file io.Reader, o inboxfile.ImportOptions, onOpenLine func(Text)) (*Header, iter.Seq2[Item, error], error) {
	tail := &tailReader{Reader: textstream.Decode(file)}
	in := bufio.NewReader(tail)
	start, err := in.Peek(256)
	if err != nil && err != io.EOF {
		return nil, nil, failure(codeInvalid, "cannot read the input: %v", err)
	}
	list := keyfile.Options{Column: o.Column, Raw: o.Raw, TrimPrefix: o.TrimPrefix}
	if !isExport(start) {
		return nil, listedKeys(keyfile.Read(in, list), o.Result, func(last Text) {
			if tail.last != '\n' {
				onOpenLine(last)
			}
		}), nil
	}
	if list != (keyfile.Options{}) || len(o.Result) > 0 {
		return nil, nil, failure(codeInvalid, "the input is an export, so --column, --raw, --trim-prefix and --result do not apply")
	}
	r, err := newExportReader(in)
	return &r.header, r.items, err
}

func listedKeys(keys iter.Seq2[keyfile.Key, error], result []byte, onEnd func(last Text)) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		item := doneMessage(result)
		for key, err := range keys {
			if err != nil {
				yield(Item{}, failure(codeInvalid, "%v", err))
				return
			}
			if item.Key, item.Line = Text(key.Text), key.Line; !yield(item, nil) {
				return
			}
		}
		if item.Line == 0 {
			yield(Item{}, failure(codeInvalid, "the input has no keys; check the command that wrote it"))
			return
		}
		onEnd(item.Key)
	}
}

// doneMessage returns the item for a key whose body is unknown.
func doneMessage(result []byte) Item {
	return Item{Type: Message, State: Completed, AnyFingerprint: true, Result: cmp.Or(Text(result), "null")}
}

// ImportKeys is like Import for keys in memory. Their positions, from 1, take the place of lines.
func ImportKeys(ctx context.Context, t Target, keys []string, o inboxfile.ImportOptions) (inboxfile.Report, error) {
	if o.Column != "" || o.TrimPrefix != "" {
		return inboxfile.Report{}, failure(codeInvalid, "Column and TrimPrefix apply only to a file")
	}
	for i, key := range keys {
		if key == "" || len(key) > inboxlimits.MessageKeyBytes {
			return inboxfile.Report{}, failure(codeInvalid, "keys[%d] has %d bytes; it must have 1 to %d",
				i, len(key), inboxlimits.MessageKeyBytes)
		}
		if err := keyfile.CheckKey(key); err != nil && !o.Raw {
			return inboxfile.Report{}, failure(codeInvalid, "keys[%d], %.60q, %v; set Raw if the message's key really does",
				i, key, err)
		}
	}
	if len(keys) == 0 {
		o.OnWarning("the input has no keys; check its source")
	}
	items := func(yield func(Item, error) bool) {
		item := doneMessage(o.Result)
		for i, key := range keys {
			if item.Key, item.Line = Text(key), i+1; !yield(item, nil) {
				return
			}
		}
	}
	return run(ctx, t, o, func() (*Header, iter.Seq2[Item, error], error) { return nil, items, nil })
}
