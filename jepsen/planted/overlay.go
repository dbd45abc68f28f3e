package planted

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

const module = "github.com/kvonce/kvonce"

// moduleRoot returns the root directory of the kvonce module.
var moduleRoot = sync.OnceValues(func() (string, error) {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	return strings.TrimSpace(string(out)), err
})

// TestDir returns the directory in which to run the fault's test. It may belong to a nested module.
func (f *Fault) TestDir() (string, error) {
	root, err := moduleRoot()
	return filepath.Join(root, f.Package), err
}

// Overlay looks up the named fault and calls its Overlay method.
func Overlay(name, dir string) (flag string, err error) {
	faults, err := Faults(name)
	if err != nil {
		return "", err
	}
	return faults[0].Overlay(dir)
}

// Overlay writes the fault's modified files to a subdirectory of dir that is named after the fault.
// It returns the -overlay flag that makes go build, go vet and go test use those files. The source
// tree is not modified.
func (f *Fault) Overlay(dir string) (flag string, err error) {
	if f.InSDK() {
		return "", fmt.Errorf("planted fault %s is not in Go; check it with 'jepsen broken %[1]s'", f.Name)
	}
	root, err := moduleRoot()
	if err != nil {
		return "", err
	}
	if dir, err = filepath.Abs(filepath.Join(dir, f.Name)); err != nil {
		return "", err
	}
	changed, err := f.changed(root)
	if err != nil {
		return "", fmt.Errorf("planted fault %s: %w", f.Name, err)
	}
	replace := map[string]string{}
	for file, text := range changed {
		path := filepath.Join(dir, file)
		replace[filepath.Join(root, file)] = path
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return "-overlay=" + path, os.WriteFile(path, list, 0o600)
}

// changed returns the new contents of each file that the fault modifies or adds.
func (f *Fault) changed(root string) (map[string]string, error) {
	texts := map[string]string{}
	for _, e := range f.edits {
		text, ok := texts[e.file]
		if !ok {
			b, err := os.ReadFile(filepath.Join(root, e.file))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			text = string(b)
		}
		var err error
		if texts[e.file], err = e.apply(text); err != nil {
			return nil, err
		}
	}
	return texts, nil
}
