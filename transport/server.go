package transport

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Backend handles the requests that a Server receives. It must be safe for concurrent use. A node's
// backend is service.Service.
type Backend interface {
	// Welcome checks the cluster ID in a well-formed Hello message, and returns a description of
	// the node. It must not block.
	Welcome(*kvoncev1.Hello) *kvoncev1.Welcome

	// Do starts a request without blocking. It must call the reply function exactly once and in
	// bounded time, even if the caller has disconnected. The reply function never blocks, and may
	// be called from any goroutine, even before Do returns. After that call, the transport owns the
	// response and sets its tag. Strings in the response must be valid UTF-8.
	Do(c Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response))

	// The remaining methods implement [kvoncev1.ClusterServer]. They must return when the context
	// is cancelled, and their errors should be gRPC statuses.
	Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error)
	ListClients(context.Context, *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error)
	GetSettings(context.Context, *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error)
	TransferLeader(context.Context, *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error)
	AddMember(context.Context, *kvoncev1.AddMemberRequest) (*kvoncev1.AddMemberResponse, error)
	PromoteMember(context.Context, *kvoncev1.PromoteMemberRequest) (*kvoncev1.PromoteMemberResponse, error)
	RemoveMember(context.Context, *kvoncev1.RemoveMemberRequest) (*kvoncev1.RemoveMemberResponse, error)
}

// ServerOptions configures a Server. The zero value selects the defaults.
type ServerOptions struct {
	// MaxConnections limits concurrent client connections. A few more are accepted for operators
	// and probes. 0 means DefaultMaxConnections.
	MaxConnections int
	// Credentials secures connections; nil means plaintext.
	Credentials credentials.TransportCredentials
	// Logger is where the server logs; nil means slog.Default().
	Logger *slog.Logger
}

// Server serves the KV and Cluster gRPC services of a Backend, with health checks and reflection.
type Server struct {
	backend  Backend
	limits   limits
	pools    *budget.Node
	conns    *clientConns
	maxConns int
	log      *slog.Logger
	grpc     *grpc.Server
	health   *health.Server

	// streamOf returns the underlying gRPC stream of a call. Tests replace this function to
	// simulate other versions of grpc-go.
	streamOf     func(context.Context) grpc.ServerTransportStream
	warnFallback sync.Once

	sessions atomic.Int64
	// streams tracks the receiver and sender goroutines of sessions, which briefly outlive their
	// handlers.
	streams sync.WaitGroup
	// The draining context is cancelled when a graceful stop begins.
	draining context.Context
	drain    context.CancelFunc
}

// NewServer creates a server for b. Its health status is NOT_SERVING until SetServing is called.
func NewServer(b Backend, o ServerOptions) *Server {
	if o.MaxConnections <= 0 {
		o.MaxConnections = DefaultMaxConnections
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	s := &Server{
		backend:  b,
		limits:   defaultLimits(),
		pools:    budget.Of(b),
		conns:    newClientConns(),
		maxConns: o.MaxConnections,
		log:      o.Logger,
		health:   health.NewServer(),

		streamOf: grpc.ServerTransportStreamFromContext,
	}
	s.draining, s.drain = context.WithCancel(context.Background())
	s.grpc = grpc.NewServer(append(grpcOptions(o.Credentials), grpc.UnaryInterceptor(tlsPolicyUnary),
		grpc.ChainStreamInterceptor(s.boundStream, tlsPolicyStream, s.endOnDrain), grpc.ForceServerCodecV2(codec{encoding.GetCodecV2(proto.Name)}),
		// Static windows bound memory use. By default, gRPC grows them with the connection's
		// throughput.
		grpc.StaticStreamWindowSize(windowBytes), grpc.StaticConnWindowSize(connectionWindow), grpc.MaxHeaderListSize(maxHeaderBytes))...)
	s.SetServing(false)
	services := budgetedRegistrar{s.grpc, s}
	kvoncev1.RegisterKVServer(services, kvService{server: s})
	kvoncev1.RegisterClusterServer(services, clusterService{backend: b, server: s})
	healthv1.RegisterHealthServer(services, s.health)
	reflection.Register(services)
	return s
}

func grpcOptions(creds credentials.TransportCredentials) []grpc.ServerOption {
	options := []grpc.ServerOption{
		grpc.MaxRecvMsgSize(MaxMessageBytes),
		grpc.MaxSendMsgSize(MaxMessageBytes),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.ConnectionTimeout(connectionTimeout),
		grpc.WaitForHandlers(true),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			// MinTime is half of 10 s, the shortest reasonable ping interval for a client.
			MinTime:             5 * time.Second,
			PermitWithoutStream: true,
		}),
		// Idle connections may be clients' standby connections, so only a full port closes them.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 10 * time.Second}),
	}
	if creds != nil {
		options = append(options, grpc.Creds(creds))
	}
	return options
}

// Serve accepts connections on lis until the server is stopped, and then returns nil. It closes
// lis.
func (s *Server) Serve(lis net.Listener) error {
	err := s.grpc.Serve(clientListener{s.pools.ClientConnections.Listen(lis, s.maxConns), s.conns})
	if errors.Is(err, grpc.ErrServerStopped) {
		return nil
	}
	return err
}

// SetServing sets the gRPC health status of the server and of the KV service.
func (s *Server) SetServing(serving bool) {
	status := healthv1.HealthCheckResponse_NOT_SERVING
	if serving {
		status = healthv1.HealthCheckResponse_SERVING
	}
	s.health.SetServingStatus("", status)
	s.health.SetServingStatus(kvoncev1.KV_ServiceDesc.ServiceName, status)
}

// sessionCount returns the number of open sessions.
func (s *Server) sessionCount() int { return int(s.sessions.Load()) }

func (s *Server) isDraining() bool {
	return s.draining.Err() != nil
}

// drainedStream is a stream whose context is cancelled when the server starts draining.
type drainedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (d drainedStream) Context() context.Context { return d.ctx }

// endOnDrain cancels long-lived streams, such as health watches, so that they do not delay a
// graceful stop. Sessions handle draining themselves.
func (s *Server) endOnDrain(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	if info.FullMethod == kvoncev1.KV_Session_FullMethodName {
		return h(srv, stream)
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(s.draining, cancel)()
	return h(srv, drainedStream{ServerStream: stream, ctx: ctx})
}

// GracefulStop stops accepting connections, rejects new requests with SHUTTING_DOWN, and closes
// each session after its last response. If ctx is done first, it closes all connections. Once
// GracefulStop returns, no handler is running and the backend gets no more requests. A stopped
// server cannot be restarted.
func (s *Server) GracefulStop(ctx context.Context) {
	s.health.Shutdown()
	s.drain()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.grpc.GracefulStop()
	}()
	s.conns.drain()
	select {
	case <-stopped:
	case <-ctx.Done():
		s.log.Warn("graceful shutdown timed out; closing client connections", "sessions", s.sessionCount())
		s.conns.closeAll()
		s.grpc.Stop()
		<-stopped
	}
	s.streams.Wait()
}
