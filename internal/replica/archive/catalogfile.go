package archive

import "github.com/kvonce/kvonce/internal/state/canon"

const catalogVersion = 1

// storedCatalog is the content of the catalog's file, which is replaced after every write. A
// generation belongs to the archive exactly while that file lists it. An archive that has only ever
// had generation 0 has a serial file instead.
type storedCatalog struct {
	metadata
	lastNumber uint64 // numbers are not reused, so an outdated catalog cannot name a newer generation
	entries    []catalogEntry
}

type catalogEntry struct {
	number uint64
	status
}

func (e *catalogEntry) numbers() []*uint64 {
	return []*uint64{&e.number, &e.identity, &e.size.Records, &e.size.Bytes, &e.capacity, &e.since}
}

func appendNumbers(b []byte, numbers ...*uint64) []byte {
	for _, n := range numbers {
		b = canon.AppendUint(b, *n)
	}
	return b
}

func readNumbers(in *canon.Reader, numbers ...*uint64) {
	for _, n := range numbers {
		*n = in.Uint()
	}
}

func (c *storedCatalog) encode() []byte {
	b := canon.AppendUint(append([]byte{catalogVersion}, c.metadata.encode()...), c.lastNumber)
	return appendChecksum(canon.AppendList(b, c.entries, func(e *catalogEntry, b []byte) []byte {
		return appendNumbers(append(b, byte(e.stage)), e.numbers()...)
	}))
}

func decodeCatalog(b []byte) (*storedCatalog, error) {
	in := openChecked(b, catalogVersion)
	c := &storedCatalog{metadata: *decodeMetadata(in), lastNumber: in.Uint()}
	c.entries = canon.ReadList(in, in.Len(), func(in *canon.Reader) (e catalogEntry) {
		e.stage = stage(in.Byte())
		readNumbers(in, e.numbers()...)
		return e
	})
	return c, in.Done()
}
