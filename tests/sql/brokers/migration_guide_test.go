package brokers

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"testing"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const migrationGuide = "docs/operations/migration.md"

func TestMigrationGuideShowsTheTestedCode(t *testing.T) {
	doctest.Excerpts(t, migrationGuide, "tests/sql/brokers/migration_guide_test.go")
}

func importFile(ctx context.Context, inbox *sqlinbox.Inbox, path string, options inboxfile.ImportOptions) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	options.OnRejected = func(r inboxfile.Rejection) { log.Printf("%q: %s", r.Key, r.Detail) }
	report, err := inbox.Import(ctx, file, options)
	log.Printf("%+v", report)
	return err
}

func checkKeys(ctx context.Context, inbox *sqlinbox.Inbox, sample []string) error {
	report, err := inbox.ImportKeys(ctx, sample, inboxfile.ImportOptions{DryRun: true})
	if err == nil && report.Imported > 0 {
		err = fmt.Errorf("the inbox lacks %d of %d keys", report.Imported, len(sample))
	}
	return err
}

func exportFile(ctx context.Context, inbox *sqlinbox.Inbox, path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = inbox.Export(ctx, file, inboxfile.ExportOptions{})
	return errors.Join(err, file.Close())
}
