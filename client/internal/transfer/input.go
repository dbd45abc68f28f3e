package transfer

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"iter"
	"os"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/keyfile"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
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
	return run(ctx, t, o, func() (*Header, iter.Seq2[Item, error], error) {
		if _, err := file.Seek(start, io.SeekStart); err != nil {
			return nil, nil, ioFailure(ImportOp, "cannot read the input", err)
		}
		return parse(file, o)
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

func parse(file io.Reader, o inboxfile.ImportOptions) (*Header, iter.Seq2[Item, error], error) {
	in := bufio.NewReader(keyfile.Decode(file))
	start, err := in.Peek(256)
	if err != nil && err != io.EOF {
		return nil, nil, failure(codeInvalid, "cannot read the input: %v", err)
	}
	list := keyfile.Options{Column: o.Column, Raw: o.Raw, TrimPrefix: o.TrimPrefix}
	if !isExport(start) {
		return nil, listedKeys(keyfile.Read(in, list), o.Result), nil
	}
	if list != (keyfile.Options{}) || len(o.Result) > 0 {
		return nil, nil, failure(codeInvalid, "the input is an export, so --column, --raw, --trim-prefix and --result do not apply")
	}
	r, err := newExportReader(in)
	return &r.header, r.items, err
}

func listedKeys(keys iter.Seq2[keyfile.Key, error], result []byte) iter.Seq2[Item, error] {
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
		}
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
