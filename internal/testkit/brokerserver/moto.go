package brokerserver

import (
	_ "embed"
	"strconv"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

//go:embed moto_sqs.py
var motoScript string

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
