package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// checkReferral checks the result of a handshake with a learned address, and returns the error to
// use instead. Configured endpoints need no proof.
func (d *Driver) checkReferral(addr string, hello *kvoncev1.Hello, welcome *kvoncev1.Welcome, err error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	learnedFrom := d.engine.endpoints.records[addr].cluster
	if learnedFrom == nil {
		return err
	}
	// A copy that was restored from the cluster's backup also claims to replace it, so only a
	// configured endpoint can lead to a restored cluster.
	_, restored := errors.AsType[*successorError](err)
	// The handshake accepts any cluster if the Hello message names none.
	unchecked := err == nil && len(hello.GetIncarnation()) == 0
	foreign := unchecked && !bytes.Equal(welcome.GetIncarnation(), learnedFrom)
	if restored || foreign {
		err = errWrongCluster
	}
	if errors.Is(err, errWrongCluster) {
		d.warnOfForeignAddress(addr)
	}
	if err == nil {
		d.engine.endpoints.update(addr, func(r *addressRecord) {
			r.cluster = welcome.GetIncarnation()
			r.unproven = false
		})
	}
	return err
}

func (d *Driver) warnOfForeignAddress(addr string) {
	d.engine.log.Warn("ignoring an address that the cluster advertises, because here it belongs to another cluster",
		"address", addr)
}

// clusterToProve returns the cluster that the node at addr must belong to before it gets a request
// without a handshake. It returns nil for a configured address.
func (d *Driver) clusterToProve(addr string) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	learnedFrom := d.engine.endpoints.records[addr].cluster
	if learnedFrom != nil && d.engine.clusterID != nil {
		return d.engine.clusterID
	}
	return learnedFrom
}

// dialKnown connects to a known address for a request that has no handshake.
func (d *Driver) dialKnown(ctx context.Context, addr string) (*grpc.ClientConn, error) {
	if cluster := d.clusterToProve(addr); cluster != nil {
		return d.dialMemberOf(ctx, addr, cluster)
	}
	return d.dial(addr)
}

// dialMemberOf connects to an address, and fails unless its node belongs to the given cluster.
func (d *Driver) dialMemberOf(ctx context.Context, addr string, cluster []byte) (*grpc.ClientConn, error) {
	conn, err := d.dial(addr)
	if err != nil {
		return nil, err
	}
	if err := checkMember(ctx, conn, addr, cluster); err != nil {
		_ = conn.Close() // the original error is more useful
		return nil, err
	}
	return conn, nil
}

func checkMember(ctx context.Context, conn grpc.ClientConnInterface, addr string, cluster []byte) error {
	s, err := kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{})
	if err == nil && !bytes.Equal(s.GetIncarnation(), cluster) {
		return status.Error(codes.Unavailable, fmt.Sprintf("%s: %v", addr, errWrongCluster))
	}
	return err
}
