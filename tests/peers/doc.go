// Package peers runs the storage suites of other projects on kvonce, unmodified, with and without
// leader kills. The adapters exist only for these tests. It is a module of its own, so that kvonce's
// importers inherit none of those projects.
package peers
