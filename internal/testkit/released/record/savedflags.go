package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// savedFlagsDir is the directory inside the dataFile archive that holds the files in which a node
// saved its flags.
const savedFlagsDir = "saved-flags"

// scratchDir is the directory of the files that those flags name. It is not recorded, because its
// certificates would expire.
const scratchDir = "scratch"

// unusedRecipient is an age public key whose private key nobody needs.
const unusedRecipient = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"

// flagsToSave sets every flag that a node saves, apart from the addresses that launch sets.
func flagsToSave(scratch string) []string {
	return []string{
		"--cluster-name=saved", "--join=false", "--advertise-client=127.0.0.1:14101", "--advertise-http=127.0.0.1:14301",
		"--tls-cert=" + filepath.Join(scratch, "n1.crt"), "--tls-key=" + filepath.Join(scratch, "n1.key"),
		"--tls-ca=" + filepath.Join(scratch, "ca.crt"), "--require-tls",
		"--tls-peer-ca=" + filepath.Join(scratch, "ca.crt"), "--tls-peer-names=n1,n2",
		"--backup-dir=" + filepath.Join(scratch, "scheduled"), "--backup-every=90m", "--backup-keep=7",
		"--audit-log=" + filepath.Join(scratch, "audit.log"), "--audit-writes",
		"--backup-to=" + filepath.Join(scratch, "continuous"), "--backup-recipient=" + unusedRecipient,
		"--backup-retention=72h", fmt.Sprint("--hold-feature-level=", fsm.FeatureLevel), "--initial-auth",
	}
}

// recordSavedFlags starts a new node with flagsToSave, and copies the files in which it saves them
// to dir.
func (n *node) recordSavedFlags(ctx context.Context, dir string) (err error) {
	scratch := filepath.Join(dir, scratchDir)
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	if err := n.createCertificates(ctx, scratch); err != nil {
		return err
	}
	data := filepath.Join(scratch, "node")
	if err := startAndStop(ctx, n.programs, data, flagsToSave(scratch)); err != nil {
		return err
	}
	return copyYAMLFiles(data, filepath.Join(dir, savedFlagsDir))
}

// createCertificates creates dir with the files that flagsToSave names.
func (n *node) createCertificates(ctx context.Context, dir string) error {
	for _, command := range []string{"init", "node n1 --host 127.0.0.1"} {
		if _, err := n.must(ctx, step{Request: "kvnode certs " + command + " --dir " + dir}); err != nil {
			return err
		}
	}
	return nil
}

// startAndStop checks readiness through the admin socket, because the flags may require TLS.
func startAndStop(ctx context.Context, programs released.Programs, data string, flags []string) error {
	n, err := launch(ctx, programs, data, flags)
	if err != nil {
		return err
	}
	return errors.Join(n.await(ctx, "kvnode admin ready", func(r result) bool { return r.Code == 0 }), n.stop())
}

func copyYAMLFiles(from, to string) error {
	files, err := filepath.Glob(filepath.Join(from, "*.yaml"))
	err = errors.Join(err, os.Mkdir(to, 0o700))
	for _, file := range files {
		err = errors.Join(err, os.Link(file, filepath.Join(to, filepath.Base(file))))
	}
	return err
}
