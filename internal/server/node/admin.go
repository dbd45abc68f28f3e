package node

import (
	"context"
	"errors"
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// serveAdmin serves the local admin socket until ctx is cancelled. The node works without the
// socket, so failures are only logged.
func (n *Node) serveAdmin(ctx context.Context) {
	l, err := localadmin.Listen(n.config.DataDir)
	if err != nil {
		n.log.Warn("cannot open the admin socket; kvnode admin is unavailable", "error", err)
		return
	}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // for gRPC
	s := &http.Server{Handler: n.adminHandler(), Protocols: &protocols}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })() // Close does not wait for clients.
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		n.log.Warn("the admin socket failed; kvnode admin is unavailable", "error", err)
	}
}

// adminHandler serves gRPC and Go's profiles. Profiles are served nowhere else, because they expose
// the process's internals and cost CPU time.
func (n *Node) adminHandler() http.Handler {
	s := grpc.NewServer()
	kvoncev1.RegisterAdminServer(s, backupAdmin{n.service.Admin(n.log), n})
	healthpb.RegisterHealthServer(s, readiness{service: n.service})
	mux := http.NewServeMux()
	mux.Handle("/", s)
	if n.config.Profiles != nil {
		mux.Handle("/debug/pprof/", n.config.Profiles)
	}
	return mux
}

// readiness serves the result of /readyz on the admin socket, so that a container's health check
// needs no address or certificate.
type readiness struct {
	healthpb.UnimplementedHealthServer
	service *service.Service
}

// Check implements healthpb.HealthServer. If the node is not ready, Check returns an error, because
// a NOT_SERVING response cannot include the reason.
func (r readiness) Check(context.Context, *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	for _, c := range r.service.Checks() {
		if !c.OK {
			return nil, status.Errorf(codes.FailedPrecondition, "not ready: check %q failed (%s)", c.Name, c.Detail)
		}
	}
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}, nil
}
