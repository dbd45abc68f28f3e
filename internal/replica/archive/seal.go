package archive

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// These files are in a sealed generation's directory, besides those of Pebble.
const (
	sealFile   = "seal"
	filterFile = "filter"
)

const sealVersion = 1

// seal describes an immutable generation. It records nothing about the node that built it, so the
// files are valid on every node.
type seal struct {
	summary
	rowSum   uint64       // the sum of the rows' hashes
	database []sealedFile // Pebble's files
	filter   sealedFile

	// These fields are derived from the encoding.
	self sealedFile
	// content is equal for generations with the same rows, such as those restored from one backup.
	content [sha256.Size]byte
}

type sealedFile struct {
	name      string
	size, sum uint64
}

func (f *sealedFile) append(b []byte) []byte {
	return appendNumbers(canon.AppendBytes(b, f.name), &f.size, &f.sum)
}

// plainName keeps a name from another node within the generation's directory.
var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

func decodeSealedFile(in *canon.Reader) sealedFile {
	f := sealedFile{name: string(in.Bytes(255)), size: in.Uint(), sum: in.Uint()}
	if !plainName.MatchString(f.name) {
		in.Fail(fmt.Errorf("the file name %q is invalid", f.name))
	}
	return f
}

func (l *seal) appendContent(b []byte) []byte { return canon.AppendUint(l.summary.append(b), l.rowSum) }

func (l *seal) encode() []byte {
	b := canon.AppendList(l.appendContent([]byte{sealVersion}), l.database, (*sealedFile).append)
	return appendChecksum(l.filter.append(b))
}

func decodeSeal(b []byte) (*seal, error) {
	in := openChecked(b, sealVersion)
	l := &seal{summary: decodeSummary(in), rowSum: in.Uint(),
		database: canon.ReadList(in, in.Len(), decodeSealedFile), filter: decodeSealedFile(in)}
	l.self, l.content = sealedFile{sealFile, uint64(len(b)), xxhash.Sum64(b)}, sha256.Sum256(l.appendContent(nil))
	return l, in.Done()
}

// files returns all files of the generation. The seal is the last one.
func (l *seal) files() []sealedFile { return append(slices.Clip(l.database), l.filter, l.self) }

func isTable(name string) bool { return strings.HasSuffix(name, ".sst") }

// openSealed checks the tables only by size, because Pebble verifies each block that it reads.
func (c *catalog) openSealed(g *generation) error {
	b, err := c.disk.readFile(c.disk.PathJoin(g.dir, sealFile))
	if err != nil {
		return err
	}
	if g.seal, err = decodeSeal(b); err != nil || g.seal.self.sum != g.status.Load().identity {
		return corrupt("its seal is corrupt or belongs to another generation")
	}
	for _, f := range g.seal.database {
		if err := c.disk.checkFileQuickly(g, f); err != nil {
			return err
		}
	}
	for _, f := range g.seal.files() {
		g.diskBytes.Add(f.size)
	}
	g.update(func(st *status) { st.size = g.seal.total })
	if g.database, err = c.openDatabase(g, openReadOnly); err != nil || g.filter.Load() != nil {
		return err
	}
	return c.loadFilter(g)
}

func (d *disk) checkFileQuickly(g *generation, f sealedFile) error {
	if !isTable(f.name) {
		return d.checkFile(g, f, noPause)
	}
	info, err := d.Stat(d.PathJoin(g.dir, f.name))
	if err == nil && uint64(info.Size()) != f.size {
		return corrupt("%s has %d bytes instead of %d", f.name, info.Size(), f.size)
	}
	return err
}

// checkFile returns either an error from the pace function, or a classified one.
func (d *disk) checkFile(g *generation, f sealedFile, pace func(int) error) error {
	var stopped error
	found, err := d.describeFile(g.dir, f.name, func(n int) error {
		stopped = pace(n)
		return stopped
	})
	switch {
	case stopped != nil:
		return stopped
	case err != nil:
		return classify(err)
	case found != f:
		return corrupt("checksum mismatch in %s", d.PathJoin(g.dir, f.name))
	}
	return nil
}

// checkFiles verifies the checksums of a sealed generation, and repairs its filter if necessary.
func (c *catalog) checkFiles(g *generation, pace func(int) error) error {
	for _, f := range append(slices.Clip(g.seal.database), g.seal.self) {
		if err := errors.Join(c.disk.checkFile(g, f, pace), pace(0)); err != nil {
			return err
		}
	}
	return c.checkFilter(g)
}

// linkFiles creates a directory with some of a sealed generation's files.
func (d *disk) linkFiles(g *generation, files []sealedFile, dir string, link func(from, to string) error) error {
	if err := d.makeDir(dir); err != nil {
		return err
	}
	for _, f := range files {
		if err := link(d.PathJoin(g.dir, f.name), d.PathJoin(dir, f.name)); err != nil {
			return err
		}
	}
	return d.syncDir(dir)
}
