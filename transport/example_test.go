package transport_test

import (
	"context"
	"fmt"
	"log"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// follower is a backend that refers every request to the leader.
type follower struct {
	transport.Backend // This example calls none of the other methods.
}

func (follower) Welcome(*kvoncev1.Hello) *kvoncev1.Welcome {
	return &kvoncev1.Welcome{Code: kvoncev1.Code_OK}
}

func (follower) Do(_ transport.Caller, _ *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	reply(&kvoncev1.Response{
		Code:    kvoncev1.Code_NOT_LEADER,
		Outcome: kvoncev1.Outcome_REFUSED,
		Leader:  &kvoncev1.Leader{NodeId: "n2"},
	})
}

// The server passes a request to its backend, and returns the backend's response to the client.
func ExampleServer() {
	ctx := context.Background()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	server := transport.NewServer(follower{}, transport.ServerOptions{})
	go server.Serve(listener)
	defer server.GracefulStop(ctx)

	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	read := &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{}}}
	result, err := kvoncev1.NewKVClient(conn).Call(ctx, &kvoncev1.CallRequest{Request: read})
	if err != nil {
		log.Fatal(err)
	}
	response := result.GetResponse()
	fmt.Println(response.GetCode(), response.GetOutcome(), response.GetLeader().GetNodeId())
	// Output: NOT_LEADER REFUSED n2
}
