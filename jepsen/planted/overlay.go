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

// source finds the source of kvonce.
var source = sync.OnceValues(func() (string, error) {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	return strings.TrimSpace(string(out)), err
})

// Overlay plants a fault by its name, as the method does.
func Overlay(name, dir string) (flag string, err error) {
	faults, err := Faults(name)
	if err != nil {
		return "", err
	}
	return faults[0].Overlay(dir)
}

// Overlay plants the fault and returns the flag with which go build, vet and test take it. The changed files go into a folder
// below dir that is named after the fault, and the source stays as it is.
func (f *Fault) Overlay(dir string) (flag string, err error) {
	root, err := source()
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

// changed returns the text of each file that the fault changes or adds.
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
