// Package planted provides mutation tests: bugs that are added to a build and must be caught.
//
// Each fault is stored in a file, NAME.txtar. The file's header states what the fault breaks and
// which scenario catches it. If a fault shows only under rare timing, the header instead names a
// package test that forces that timing. Each section after the header patches one source file, in
// diff format without line numbers:
//
//	breaks: Raft blocks while a leadership change is delivered
//	caught by: TestNotifyCoalescesLeadershipChanges in internal/replica/raftguard
//
//	-- internal/replica/raftguard/notify.go --
//	 		case leader := <-n.ch:
//	-			latest.put(leader)
//	+			changed(leader)
//
// The context lines and removed lines must match the source file exactly once. A section with only
// added lines creates a file. A test of an SDK is named with its file instead of a package.
package planted

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"golang.org/x/tools/txtar"
)

// Fault is a deliberate bug that can be added to a build.
type Fault struct {
	Name   string
	Breaks string
	// Scenario names the scenario that catches the fault. If a test catches the fault instead,
	// the Package and Test fields identify that test.
	Scenario, Package, Test string

	edits []edit
}

const suffix = ".txtar"

//go:embed *.txtar
var files embed.FS

// Faults returns the named faults, or all faults if no name is given.
func Faults(names ...string) ([]*Fault, error) {
	if len(names) == 0 {
		found, err := fs.Glob(files, "*"+suffix)
		if err != nil {
			return nil, err
		}
		for _, f := range found {
			names = append(names, strings.TrimSuffix(f, suffix))
		}
	}
	faults := make([]*Fault, len(names))
	for i, name := range names {
		text, err := files.ReadFile(name + suffix)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("unknown planted fault %q; see jepsen/planted for the names", name)
		} else if err != nil {
			return nil, err
		}
		if faults[i], err = parse(name, text); err != nil {
			return nil, fmt.Errorf("planted fault %s: %w", name, err)
		}
	}
	return faults, nil
}

// parse parses a fault file. It returns an error if a header field is missing or there are no
// edits.
func parse(name string, text []byte) (*Fault, error) {
	archive := txtar.Parse(text)
	f := &Fault{Name: name}
	var by string
	if err := parseFields(string(archive.Comment), map[string]*string{"breaks": &f.Breaks, "caught by": &by}); err != nil {
		return nil, err
	}
	if i := strings.LastIndex(by, " in "); i >= 0 { // A TypeScript test's name is a sentence.
		f.Test, f.Package = by[:i], by[i+len(" in "):]
	} else {
		f.Scenario = by
	}
	for _, section := range archive.Files {
		e, err := parseEdit(path.Clean(section.Name), string(section.Data))
		if err != nil {
			return nil, err
		}
		f.edits = append(f.edits, e)
	}
	if len(f.edits) == 0 {
		return nil, errors.New("the file has no edits")
	}
	return f, nil
}

// Packages returns the directories of the packages that the fault modifies, and of the package
// whose test catches it.
func (f *Fault) Packages() []string {
	var dirs []string
	if f.Package != "" {
		dirs = append(dirs, f.Package)
	}
	for _, e := range f.edits {
		dirs = append(dirs, path.Dir(e.file))
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// parseFields parses lines of the form "name: value". Every key of the destination map is a
// required field.
func parseFields(text string, into map[string]*string) error {
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if field := into[name]; field != nil {
			*field = value
		} else if name != "" {
			return fmt.Errorf("unknown header line %q", strings.TrimSpace(line))
		}
	}
	for name, field := range into {
		if *field == "" {
			return fmt.Errorf("missing header %q", name+": ")
		}
	}
	return nil
}
