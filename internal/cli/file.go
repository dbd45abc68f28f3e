package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"
)

// maxFile is the maximum size of a configuration file, in bytes.
const maxFile = 1 << 20

// FillFile reads a YAML file whose keys are flag names, and uses it to fill in the flags that are
// not set yet. The value of a list flag may also be a YAML sequence or mapping. Keys without a
// value are ignored.
func FillFile(fs *pflag.FlagSet, path string) error {
	root, err := readYAML(path)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	seen := map[string]bool{}
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		where := fmt.Sprintf("%s, line %d, %s", filepath.Base(path), key.Line, key.Value)
		name := strings.ReplaceAll(strings.ToLower(strings.TrimSpace(key.Value)), "_", "-")
		f := fs.Lookup(name)
		if f == nil || f.Hidden || name == "config" {
			return fmt.Errorf("%s: unknown option%s", where, suggestFlag(fs, "", name))
		}
		if seen[name] {
			return fmt.Errorf("%s: duplicate option; remove one of the two", where)
		}
		seen[name] = true
		if err := fillOne(fs, f, where, value); err != nil {
			return err
		}
	}
	return nil
}

// readYAML returns the top-level mapping of a YAML file. For an empty file, it returns an empty
// mapping.
func readYAML(path string) (*yaml.Node, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, errors.Unwrap(err) // the caller adds the path
	}
	defer f.Close()
	limited := &io.LimitedReader{R: f, N: maxFile + 1}
	var doc yaml.Node
	decoder := yaml.NewDecoder(limited)
	if err = decoder.Decode(&doc); err == nil {
		err = requireEnd(decoder)
	}
	switch {
	case limited.N == 0:
		return nil, fmt.Errorf("the configuration file is larger than the limit of %d bytes", maxFile)
	case errors.Is(err, io.EOF) || (err == nil && doc.Content[0].Tag == "!!null"):
		return &yaml.Node{}, nil
	case err != nil:
		return nil, err
	case doc.Content[0].Kind != yaml.MappingNode:
		return nil, errors.New("the file must be a YAML mapping, with lines such as \"id: n1\"")
	}
	return doc.Content[0], nil
}

// requireEnd returns an error if the file contains another non-empty YAML document, because the
// options in that document would be ignored.
func requireEnd(decoder *yaml.Decoder) error {
	for {
		var doc yaml.Node
		switch err := decoder.Decode(&doc); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case doc.Content[0].Tag != "!!null":
			return fmt.Errorf("line %d starts another YAML document, but only one is allowed; remove the \"---\"", doc.Line)
		}
	}
}

func fillOne(fs *pflag.FlagSet, f *pflag.Flag, where string, value *yaml.Node) error {
	text, err := flagText(f, value)
	if err != nil {
		return fmt.Errorf("%s %w", where, err)
	}
	if f.Changed || text == "" {
		return nil
	}
	if err := set(fs, f, where, text); err != nil {
		return err
	}
	return fs.SetAnnotation(f.Name, origin, []string{where})
}

// flagText converts a YAML value to the text that would set the flag on the command line.
func flagText(f *pflag.Flag, value *yaml.Node) (string, error) {
	list := strings.HasSuffix(f.Value.Type(), "Slice")
	switch {
	case value.Kind == yaml.AliasNode:
		return flagText(f, value.Alias)
	case value.Kind == yaml.ScalarNode && value.Tag == "!!null":
		return "", nil
	case value.Kind == yaml.ScalarNode:
		return value.Value, nil
	case !list:
		return "", errors.New("must be a single value")
	}
	var parts []string
	for i, item := range value.Content {
		if item.Kind != yaml.ScalarNode {
			return "", errors.New("must be a list of single values")
		}
		if value.Kind == yaml.MappingNode && i%2 == 1 {
			parts[len(parts)-1] += "=" + item.Value
		} else {
			parts = append(parts, item.Value)
		}
	}
	return strings.Join(parts, ","), nil
}
