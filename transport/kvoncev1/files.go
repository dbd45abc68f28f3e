package kvoncev1

import "google.golang.org/protobuf/reflect/protoreflect"

// These variables export the file descriptors under the Go names that releases 0.1.0 and 0.2.0
// used.
var (
	File_admin_proto  protoreflect.FileDescriptor
	File_kvonce_proto protoreflect.FileDescriptor
	File_peer_proto   protoreflect.FileDescriptor
)

func init() {
	// The generated init functions may not have run yet, so call them here. Calling them twice is
	// harmless.
	file_kvonce_v1_admin_proto_init()
	file_kvonce_v1_kvonce_proto_init()
	file_kvonce_v1_peer_proto_init()
	File_admin_proto = File_kvonce_v1_admin_proto
	File_kvonce_proto = File_kvonce_v1_kvonce_proto
	File_peer_proto = File_kvonce_v1_peer_proto
}
