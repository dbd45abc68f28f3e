package cli

import "runtime/debug"

// Version returns what go build has noted of the source: the tag; for a commit without one, a version that ends in the commit; and "devel" when
// it was built without its history.
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel"
	}
	return info.Main.Version
}
