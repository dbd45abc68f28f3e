package sqldb

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGroupReplicationErrorsAreTransient(t *testing.T) {
	for text, transient := range map[string]bool{
		"Error 3101 (40000): Plugin instructed the server to rollback the current transaction.": true,
		"Error 1792 (25006): Cannot execute statement in a READ ONLY transaction.":              true,
		"Error 1062 (23000): Duplicate entry '3101' for key 'PRIMARY'":                          false,
	} {
		require.Equal(t, transient, DB{Dialect: MySQL}.IsTransient(errors.New(text)), text)
	}
}
