package sqldb

import (
	"context"
	"database/sql"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
)

var (
	// validSchema allows no character that is special in a string, or to a driver.
	validSchema = regexp.MustCompile(`^[A-Za-z0-9_-]{1,63}$`)
	// tableName does not match an index, whose name has one more word. Its first group matches where
	// the name must stay unqualified: in a comparison with the catalog, or after another schema.
	tableName = regexp.MustCompile(`(= '|\.)?(\bkvonce_(in|out)box_[a-z]+\b|\{table\})`)
)

// Names locates the tables of an inbox or an outbox.
type Names struct {
	Dialect, Prefix string
	Schema          string // or "" to let the connection choose
}

// CheckSchema returns an error unless the schema is empty or valid.
func (n Names) CheckSchema() error {
	switch {
	case n.Schema == "":
		return nil
	case n.Dialect == SQLite:
		return fmt.Errorf("WithSchema(%q) needs PostgreSQL or MySQL; SQLite has no schemas", n.Schema)
	case !validSchema.MatchString(n.Schema):
		return fmt.Errorf("WithSchema(%q) must match %v", n.Schema, validSchema)
	}
	return nil
}

// QuotedSchema returns the schema as an identifier.
func (n Names) QuotedSchema() string {
	if n.Dialect == MySQL {
		return "`" + n.Schema + "`"
	}
	return `"` + n.Schema + `"`
}

// qualifiedPrefix starts the name of a table in an error.
func (n Names) qualifiedPrefix() string {
	if n.Schema == "" {
		return n.Prefix
	}
	return n.QuotedSchema() + "." + n.Prefix
}

// Apply puts the prefix and the schema into the text of a SQL file.
func (n Names) Apply(text, defaultPrefix string) string {
	replacements := []string{defaultPrefix, n.Prefix, "\r\n", "\n"}
	if n.Schema != "" {
		text = tableName.ReplaceAllStringFunc(text, func(match string) string {
			if match[0] == '=' || match[0] == '.' {
				return match
			}
			return "{own}." + match
		})
		replacements = append(replacements, "{own}", n.QuotedSchema(),
			"current_schema()", "'"+n.Schema+"'", "= DATABASE()", "= '"+n.Schema+"'")
	}
	return strings.NewReplacer(replacements...).Replace(text)
}

// InSchema completes a statement that looks for a consumer's or an outbox's rows in a quoted schema.
func InSchema(statement, schema, name string) string {
	return strings.NewReplacer("{schema}", schema, "{hex_name}", hex.EncodeToString([]byte(name))).Replace(statement)
}

// OtherSchemas returns the quoted names that the statement "other_schemas" selects.
func (d DB) OtherSchemas(ctx context.Context, statements map[string]string) (schemas []string, err error) {
	err = d.Transact(ctx, Housekeeping, func(_ *sql.Conn, tx *sql.Tx) error {
		rows, err := tx.QueryContext(ctx, statements["other_schemas"])
		if err != nil {
			return d.Wrap(err)
		}
		defer rows.Close()
		for rows.Next() {
			var schema string
			if err := rows.Scan(&schema); err != nil {
				return d.Wrap(err)
			}
			schemas = append(schemas, schema)
		}
		return d.Wrap(rows.Err())
	})
	return schemas, err
}
