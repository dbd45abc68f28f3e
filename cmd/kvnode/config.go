package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/node"
)

const testStoreFlag = "test-backup-store"

// configOptions are the flags of kvnode config.
type configOptions struct {
	nodeOptions
	testStore bool
}

func (o *configOptions) flags() *pflag.FlagSet {
	fs := o.nodeOptions.flags()
	fs.BoolVar(&o.testStore, testStoreFlag, false, "with check: write, list, read and delete a test object at --backup-to")
	return fs
}

// runConfig validates or prints the configuration that a node would get from its flags, environment
// and --config file.
func (m *Main) runConfig(ctx context.Context, args []string) error {
	var o configOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"config"})
	} else if err != nil {
		return err
	}
	if fs.NArg() != 1 || (fs.Arg(0) != "check" && fs.Arg(0) != "show") {
		return badSubcommand("config", fs.Arg(0), "check", "show")
	}
	if err := o.loadSavedFlags(fs); err != nil {
		return err
	}
	n, _, err := o.build(fs, io.Discard)
	if err != nil {
		return err
	}
	if fs.Arg(0) == "show" {
		if o.testStore {
			return usagef("--%s is for 'kvnode config check'", testStoreFlag)
		}
		return m.showConfig(fs)
	}
	if err := n.Check(); err != nil {
		return &usageError{err}
	}
	for _, w := range n.CertificateWarnings() {
		m.eprintf("warning: %s\n", w.Message)
	}
	for _, message := range append(o.droppedSafeguards(fs), o.ignoredSettings()...) {
		m.eprintf("warning: %s\n", message)
	}
	for _, err := range n.UnmountedVolumes() {
		m.eprintf("warning: %v\n", err)
	}
	if c := &o.config.ContinuousBackup; c.Location == "" && len(c.Recipients) > 0 {
		m.eprintf("warning: --backup-recipient has no effect without --backup-to\n")
	}
	if o.testStore {
		if err := m.testStore(ctx, &o.config); err != nil {
			return err
		}
	}
	m.out.Printf("OK\n")
	return nil
}

func (m *Main) testStore(ctx context.Context, c *node.Config) error {
	location := c.ContinuousBackup.Location
	if location == "" {
		return usagef("--%s needs --backup-to", testStoreFlag)
	}
	store, err := objectstore.OpenWithEnv(location, m.getenv)
	if err != nil {
		return &usageError{err}
	}
	if root := store.String(); !objectstore.IsURL(root) {
		if err := m.testExistingBackup(ctx, store, c); err != nil {
			return err
		}
		missing := missingDirectories(root)
		if len(missing) > 0 {
			m.eprintf("warning: %s does not exist; the node will create it, so check that its volume is mounted\n", root)
		}
		defer func() {
			for _, dir := range missing {
				_ = os.Remove(dir) // this fails if a node has begun to use the directory
			}
		}()
	}
	return objectstore.Check(ctx, store)
}

// missingDirectories returns dir and its parents, as far as they do not exist.
func missingDirectories(dir string) (missing []string) {
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); !errors.Is(err, os.ErrNotExist) {
			break
		}
		missing = append(missing, dir)
	}
	return missing
}

// showConfig prints every option in the format of a --config file, with its source as a comment.
func (m *Main) showConfig(fs *pflag.FlagSet) error {
	isOption := func(f *pflag.Flag) bool { return !f.Hidden && f.Name != "config" && f.Name != testStoreFlag }
	text, err := flagsAsYAML(fs, isOption, true)
	m.out.Printf("%s", text)
	return err
}

// flagsAsYAML encodes flags in the format of a --config file. The include function selects the
// flags. If origins is true, a comment shows the source of each value.
func flagsAsYAML(fs *pflag.FlagSet, include func(*pflag.Flag) bool, origins bool) ([]byte, error) {
	doc := &yaml.Node{Kind: yaml.MappingNode}
	fs.VisitAll(func(f *pflag.Flag) {
		if !include(f) {
			return
		}
		key, value := textNode(f.Name), valueNode(f)
		comment := &value.LineComment
		if value.Kind == yaml.SequenceNode {
			comment = &key.HeadComment
		}
		switch {
		case origins && f.Changed:
			*comment = cli.Where(fs, f.Name)
		case origins:
			*comment = "default"
		}
		doc.Content = append(doc.Content, key, value)
	})
	return yaml.Marshal(doc)
}

func valueNode(f *pflag.Flag) *yaml.Node {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		value := &yaml.Node{Kind: yaml.SequenceNode}
		for _, s := range list.GetSlice() {
			value.Content = append(value.Content, textNode(s))
		}
		return value
	}
	if f.Value.Type() == "string" {
		return textNode(f.Value.String())
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Value: f.Value.String()}
}

func textNode(s string) *yaml.Node {
	n := &yaml.Node{}
	n.SetString(s)
	return n
}
