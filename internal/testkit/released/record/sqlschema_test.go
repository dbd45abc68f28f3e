package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// Users have copied these statements into their migrations, so a change needs a new schema version
// and a migration. The SDKs' statements are generated from the same files, and the tests in
// tests/sql use the rows that are recorded next to them.
func TestReleasedSQLSchemaIsUnchanged(t *testing.T) {
	requireRecordedSchemas(t, withLevel4, ".schema.sql", sqlinbox.Schema)
	requireRecordedSchemas(t, withLevel5, ".outbox.schema.sql", sqloutbox.Schema)
}

func requireRecordedSchemas[Option any](
	t *testing.T, versions []string, suffix string, schema func(sqlinbox.Dialect, ...Option) (string, error),
) {
	for _, version := range versions {
		for _, dialect := range []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL, sqlinbox.SQLite} {
			recorded, err := os.ReadFile(filepath.Join(recordDir(version), "sql", string(dialect)+suffix))
			require.NoError(t, err)
			current, err := schema(dialect)
			require.NoError(t, err)
			if version == released.V050 {
				current = optionalIndex.ReplaceAllString(current, "")
			}
			require.Equal(t, statements(string(recorded)), statements(current),
				"the schema differs from %s%s of release %s", dialect, suffix, released.Numbers[version])
		}
	}
}

// optionalIndex is the only addition to a released schema. Relays of all versions work with and
// without it, which the relays' and the transfers' tests check.
var optionalIndex = regexp.MustCompile(`CREATE INDEX IF NOT EXISTS kvonce_outbox_events_lap [^;]*;|,\s*INDEX lap \(.*\)`)

var sqlComment = regexp.MustCompile(`--.*`)

// statements splits a schema into its statements, without comments and formatting.
func statements(schema string) []string {
	return strings.Split(strings.Join(strings.Fields(sqlComment.ReplaceAllString(schema, "")), " "), ";")
}
