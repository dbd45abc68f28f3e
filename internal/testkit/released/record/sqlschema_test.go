package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// Users have copied these statements into their migrations, so a change needs a new schema version
// and a migration. The SDKs' statements are generated from the same files, and the tests in
// client/sqlinbox/integration use the rows that are recorded next to them.
func TestReleasedSQLSchemaIsUnchanged(t *testing.T) {
	for _, version := range withLevel4 {
		for _, dialect := range []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL, sqlinbox.SQLite} {
			recorded, err := os.ReadFile(filepath.Join(recordDir(version), "sql", string(dialect)+".schema.sql"))
			require.NoError(t, err)
			current, err := sqlinbox.Schema(dialect)
			require.NoError(t, err)
			require.Equal(t, statements(string(recorded)), statements(current),
				"the %s schema differs from that of release %s", dialect, released.Numbers[version])
		}
	}
}

var sqlComment = regexp.MustCompile(`--.*`)

// statements splits a schema into its statements, without comments and formatting.
func statements(schema string) []string {
	return strings.Split(strings.Join(strings.Fields(sqlComment.ReplaceAllString(schema, "")), " "), ";")
}
