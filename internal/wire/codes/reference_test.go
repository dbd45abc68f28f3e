package codes

import (
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

//go:generate go test -run TestReference|TestGeneratedLists . -update-docs

func TestReference(t *testing.T) {
	tmpl, err := template.ParseFiles("testdata/errors.md.tmpl")
	require.NoError(t, err)
	var page strings.Builder
	require.NoError(t, tmpl.Execute(&page, map[string]any{"Table": Table, "Exits": Exits}))
	doctest.Generated(t, "docs/reference/errors.md", page.String())
}
