package brokerserver

import (
	_ "embed"
	"net/netip"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

//go:embed moto_sqs.py
var motoScript string

// sqsVariable names the environment variable with the loopback address of a running SQS server.
const sqsVariable = "KVONCE_TEST_SQS"

// SQS returns the address in KVONCE_TEST_SQS if that is set, and otherwise calls [StartMoto]. The
// server must use the region us-east-1 and the account 123456789012.
func SQS(t testing.TB) string {
	t.Helper()
	addr := os.Getenv(sqsVariable)
	if addr == "" {
		return StartMoto(t)
	}
	parsed, err := netip.ParseAddrPort(addr)
	require.True(t, err == nil && parsed.Addr().IsLoopback(), "%s must be a loopback IP address and a port", sqsVariable)
	return addr
}

// StartMoto runs the SQS emulator until the test ends, and returns its host and port.
func StartMoto(t testing.TB) string {
	t.Helper()
	return startMoto(t, motoScript)
}

func startMoto(t testing.TB, script string) string {
	t.Helper()
	moto := find(t, "moto")
	moto.env = append(moto.env, "AWS_EC2_METADATA_DISABLED=true", "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test")
	port := freeport.Block(t) + 1
	addr := freeport.Address(port)
	moto.serve(t, addr, "bin/python", "-c", script, strconv.Itoa(port))
	return addr
}
