package brokerserver

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

//go:embed moto_s3.py
var motoS3Script string

// StartMotoS3 runs an S3 emulator until the test ends, and returns its host and port. It accepts
// any credentials.
func StartMotoS3(t testing.TB) string {
	t.Helper()
	return startMoto(t, motoS3Script)
}

// StartSeaweedFS runs an S3 server that accepts only the given credentials until the test ends, and
// returns its host and port. Soon after it starts, it blocks writes for 20 s.
func StartSeaweedFS(t testing.TB, accessKey, secretKey string) string {
	t.Helper()
	weed := find(t, "seaweedfs")
	weed.env = append(weed.env, "AWS_EC2_METADATA_DISABLED=true")
	identities := fmt.Sprintf(`{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
		"credentials": [{"accessKey": %q, "secretKey": %q}]}]}`, accessKey, secretKey)
	require.NoError(t, os.WriteFile(filepath.Join(weed.home, "s3.json"), []byte(identities), 0o600))
	args := []string{
		"server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=1024", "-volume.max=100", "-filer.localSocket=filer.sock",
		"-s3", "-s3.ip.bind=127.0.0.1", "-s3.config=s3.json", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0",
	}
	base := freeport.Block(t) + 1
	for i, service := range []string{"s3", "master", "volume", "filer"} {
		port := base + 2*i
		args = append(args, fmt.Sprintf("-%s.port=%d", service, port), fmt.Sprintf("-%s.port.grpc=%d", service, port+1))
		t.Cleanup(func() { _ = os.Remove(fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", service, port+1)) })
	}
	addr := freeport.Address(base)
	weed.serve(t, addr, "bin/weed", args...)
	return addr
}
