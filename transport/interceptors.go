package transport

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// budgetedRegistrar registers services so that their calls use the connection's memory budget.
type budgetedRegistrar struct {
	*grpc.Server
	server *Server
}

// RegisterService implements grpc.ServiceRegistrar. It wraps only unary methods; boundStream
// handles streams.
func (b budgetedRegistrar) RegisterService(d *grpc.ServiceDesc, implementation any) {
	service := *d
	service.Methods = slices.Clone(d.Methods)
	for i := range service.Methods {
		m := &service.Methods[i]
		m.Handler = b.server.boundCall(m.Handler, d.ServiceName != kvoncev1.KV_ServiceDesc.ServiceName)
	}
	b.Server.RegisterService(&service, implementation)
}

// boundCall wraps a handler. The operation argument reports that it serves operators or probes.
func (s *Server) boundCall(h grpc.MethodHandler, operation bool) grpc.MethodHandler {
	return func(service any, ctx context.Context, receive func(any) error, i grpc.UnaryServerInterceptor) (any, error) {
		in := s.newStreamReader(ctx, receive)
		defer in.close()
		in.conn.Begin(operation)
		defer in.conn.End(operation)
		out, err := h(service, context.WithValue(ctx, readerKey{}, in), in.receiveUnary, i)
		if err == nil {
			err = in.chargeLarge(out.(proto.Message))
		}
		if err != nil {
			return nil, err
		}
		return &outgoing{in, out}, nil
	}
}

// chargeLarge counts a large response, such as a page of the client list, against the connection's
// backlog. Such a response may have to wait for memory before it is encoded.
func (in *streamReader) chargeLarge(response proto.Message) error {
	if _, charged := response.(*kvoncev1.CallResponse); charged {
		return nil
	}
	if size, b := protocodec.Size(response), &in.conn.budget.backlog; size > windowBytes {
		if !b.admit(size, in.limits.heldBytes, in.responses, true) {
			return errOverflow
		}
		b.releaseAfter(in.ctx, size, in.responses)
	}
	return nil
}

func (s *Server) boundStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	conn, operation := connOf(stream.Context()), info.FullMethod == kvoncev1.Cluster_SaveSnapshot_FullMethodName
	if info.FullMethod == kvoncev1.KV_Watch_FullMethodName && conn.Spare() {
		conn.Reject()
		return errConnectionsFull
	}
	conn.Begin(operation)
	defer conn.End(operation)
	b := &boundedStream{ServerStream: stream, in: s.newStreamReader(stream.Context(), stream.RecvMsg)}
	b.out.streamReader, b.ctx = b.in, context.WithValue(stream.Context(), readerKey{}, b.in)
	// A session's receiver goroutine outlives this call and closes the reader itself.
	if info.FullMethod != kvoncev1.KV_Session_FullMethodName {
		defer b.in.close()
	}
	return h(service, b)
}

type boundedStream struct {
	grpc.ServerStream
	ctx context.Context
	in  *streamReader
	out outgoing // reused for each message
}

// readerKey is the context key of a stream's streamReader.
type readerKey struct{}

// Context implements grpc.ServerStream.
func (b *boundedStream) Context() context.Context { return b.ctx }

// RecvMsg implements grpc.ServerStream.
func (b *boundedStream) RecvMsg(m any) error { return b.in.receive(m) }

// SendMsg implements grpc.ServerStream.
func (b *boundedStream) SendMsg(m any) error {
	b.out.message = m
	defer func() { b.out.message = nil }()
	return b.ServerStream.SendMsg(&b.out)
}
