package multiplex

import (
	"context"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

type server struct {
	kvoncev1.UnimplementedMultiplexServer
	implementation any
	handlers       map[string]grpc.MethodHandler // by full method name
}

// Register makes the unary methods of a service available to a [Conn]. Calls that arrive over the
// shared stream bypass the server's interceptors.
func Register(s grpc.ServiceRegistrar, service *grpc.ServiceDesc, implementation any) {
	handlers := map[string]grpc.MethodHandler{}
	for _, m := range service.Methods {
		handlers["/"+service.ServiceName+"/"+m.MethodName] = m.Handler
	}
	kvoncev1.RegisterMultiplexServer(s, &server{implementation: implementation, handlers: handlers})
}

// Calls implements the Multiplex service. It returns only after all its handlers have returned.
func (s *server) Calls(stream kvoncev1.Multiplex_CallsServer) error {
	if err := stream.Send(&kvoncev1.CallFrame{}); err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	responses := make(chan *kvoncev1.MultiplexedCall)
	wg.Go(func() {
		defer cancel()
		// A send error closes the stream, and Recv then reports the failure.
		_ = sendFrames(responses, ctx.Done(), stream.Send)
	})
	pool := workers{idle: make(chan *kvoncev1.MultiplexedCall), done: ctx.Done(), wg: &wg, run: func(call *kvoncev1.MultiplexedCall) {
		select {
		case responses <- s.respond(ctx, call):
		case <-ctx.Done():
		}
	}}
	for {
		frame, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, call := range frame.GetCalls() {
			pool.start(call)
		}
	}
}

func (s *server) respond(ctx context.Context, call *kvoncev1.MultiplexedCall) *kvoncev1.MultiplexedCall {
	message, err := s.handle(ctx, call)
	if err != nil {
		failure := status.Convert(err)
		return &kvoncev1.MultiplexedCall{Tag: call.GetTag(), Code: uint32(failure.Code()),
			Error: strings.ToValidUTF8(failure.Message(), "?")} // invalid UTF-8 would fail the whole frame
	}
	return &kvoncev1.MultiplexedCall{Tag: call.GetTag(), Message: message}
}

func (s *server) handle(ctx context.Context, call *kvoncev1.MultiplexedCall) ([]byte, error) {
	handler, ok := s.handlers[call.GetMethod()]
	if !ok {
		return nil, status.Errorf(codes.Unimplemented, "unknown method %s", call.GetMethod())
	}
	decode := func(request any) error { return protocodec.Decode(call.GetMessage(), request.(proto.Message)) }
	response, err := handler(s.implementation, ctx, decode, nil)
	if err != nil {
		return nil, err
	}
	return protocodec.Encode(response.(proto.Message), protocodec.Size(response.(proto.Message)))
}
