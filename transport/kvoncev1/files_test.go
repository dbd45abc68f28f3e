package kvoncev1

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// If two registered proto files have the same path, such as admin.proto, a program that imports
// both panics at startup.
func TestDescriptorPathsAreQualified(t *testing.T) {
	protoregistry.GlobalFiles.RangeFilesByPackage("kvonce.v1", func(f protoreflect.FileDescriptor) bool {
		require.Equal(t, "kvonce/v1", path.Dir(f.Path()), f.Path())
		return true
	})
	require.Equal(t, "kvonce/v1/admin.proto", File_kvonce_v1_admin_proto.Path())
}
