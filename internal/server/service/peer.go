package service

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Peer returns the gRPC service that other nodes call on the Raft port. It also implements the
// Forwarding service.
func (s *Service) Peer() kvoncev1.PeerServer { return &peer{service: s} }

type peer struct {
	kvoncev1.UnimplementedPeerServer
	kvoncev1.UnimplementedForwardingServer
	service *Service
}

// ReadIndex implements the Peer service.
func (p *peer) ReadIndex(ctx context.Context, r *kvoncev1.ReadIndexRequest) (*kvoncev1.ReadIndexResponse, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	index, err := h.replica.ReadIndex(ctx)
	switch {
	case errors.Is(err, replica.ErrNotLeader):
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &kvoncev1.ReadIndexResponse{Index: index}, nil
}

// Digest implements the Peer service.
func (p *peer) Digest(_ context.Context, r *kvoncev1.DigestRequest) (*kvoncev1.DigestResponse, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	sum, known := h.replica.Digest(r.GetIndex(), r.GetAlarm())
	return &kvoncev1.DigestResponse{Known: known, Sum: sum, Scheme: fsm.DigestScheme}, nil
}

// SendArchive implements the Peer service. It leaves the cluster ID check to the replica, because a
// joining node has no cluster ID until it installs the snapshot.
func (p *peer) SendArchive(_ context.Context, r *kvoncev1.SendArchiveRequest) (*kvoncev1.SendArchiveResponse, error) {
	h := p.service.started.Load()
	if h == nil {
		return nil, errNotReady
	}
	progress, err := h.replica.ReceiveArchive(r.GetChunk())
	if err != nil {
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return &kvoncev1.SendArchiveResponse{Progress: progress}, nil
}

// Clock implements the Peer service.
func (p *peer) Clock(_ context.Context, r *kvoncev1.ClockRequest) (*kvoncev1.ClockResponse, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	wall, confirmed := h.replica.Clock()
	return &kvoncev1.ClockResponse{WallMs: wall.UnixMilli(), Confirmed: confirmed}, nil
}

// Succession implements the Peer service.
func (p *peer) Succession(ctx context.Context, r *kvoncev1.SuccessionRequest) (*kvoncev1.SuccessionResponse, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	return h.replica.Succession(ctx, r.GetLeaderId(), r.GetTerm()), nil
}

// Status implements the Peer service.
func (p *peer) Status(_ context.Context, r *kvoncev1.PeerStatusRequest) (*kvoncev1.StatusResponse, error) {
	if _, err := p.handlerFor(r.GetIncarnation()); err != nil {
		return nil, err
	}
	return p.service.Describe(), nil
}

// ProcessKeyed implements the Peer service.
func (p *peer) ProcessKeyed(ctx context.Context, r *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	return h.process(ctx, r), nil
}

// CallFor implements the Peer service.
func (p *peer) CallFor(ctx context.Context, r *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	h, err := p.handlerFor(r.GetIncarnation())
	if err != nil {
		return nil, err
	}
	if r.GetRequest() == nil {
		return responseToError(invalid("request", "is missing")), nil
	}
	return p.service.callHere(ctx, h, forwardedCaller(r), r.GetRequest()), nil
}

// handlerFor returns the request handler if the node has started and the caller's cluster ID
// (incarnation) matches the ID of this cluster.
func (p *peer) handlerFor(clusterID []byte) (*requestHandler, error) {
	h := p.service.started.Load()
	if h == nil {
		return nil, errNotReady
	}
	if own := h.replica.View().ClusterID(); string(clusterID) != string(own[:]) {
		return nil, status.Errorf(codes.FailedPrecondition, "cluster ID mismatch: this is cluster %x, not %x", own, clusterID)
	}
	return h, nil
}
