package console

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func get(path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	Serve(w, httptest.NewRequest(http.MethodGet, "/", nil), path)
	return w
}

func TestEveryFileIsSelfContainedAndHasCSP(t *testing.T) {
	paths := []string{"/"}
	require.NoError(t, fs.WalkDir(files, "static", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			paths = append(paths, strings.TrimPrefix(name, "static"))
		}
		return err
	}))
	require.Subset(t, paths, []string{"/page.js", "/page.css"}, "released routes")
	for _, path := range paths {
		w := get(path)
		require.Equal(t, http.StatusOK, w.Code, path)
		require.Regexp(t, `^text/\w+; charset=utf-8$`, w.Header().Get("Content-Type"), path)
		require.Regexp(t, `^default-src 'none'; script-src 'self'; .*trusted-types 'none'$`,
			w.Header().Get("Content-Security-Policy"), path)
		// This URL is an XML namespace, not a link.
		content := strings.ReplaceAll(w.Body.String(), "http://www.w3.org/2000/svg", "")
		// The page links to the manual, but loads nothing from it.
		content = strings.ReplaceAll(content, "https://github.com/kvonce/kvonce/blob/main/docs/", "")
		require.NotContains(t, content, "://", path)
	}
}

func TestOtherPathsAreNotFound(t *testing.T) {
	for _, path := range []string{"", "*", "/console", "/console/", "//page.js", "/console/../page.js", "/../console.go"} {
		require.Equal(t, http.StatusNotFound, get(path).Code, path)
	}
}
