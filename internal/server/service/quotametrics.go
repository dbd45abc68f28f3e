package service

import (
	"slices"
	"sync/atomic"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// writeQuotas lists the quotas outside the inbox that reject writes. The first three are shared by
// all clients, and deploy/alerts.yaml names them too.
var writeQuotas = [...]fsm.Setting{
	fsm.KeySpaceBytes, fsm.MaxClients, fsm.TotalAnswerBytes,
	fsm.MaxClientsPerUser, fsm.ClientAnswerBytes, fsm.EphemeralKeys,
}

// quotaRejections counts the requests that each of writeQuotas has rejected.
type quotaRejections [len(writeQuotas)]atomic.Uint64

// read returns the counts by the names of the quotas.
func (q *quotaRejections) read() map[string]uint64 {
	counts := map[string]uint64{}
	for i, quota := range writeQuotas {
		counts[capacity.Name(quota)] = q[i].Load()
	}
	return counts
}

func (h *requestHandler) countQuotaRejection(result *fsm.Result, code kvoncev1.Code) {
	if quota, exceeded := h.exceededQuota(result, code); exceeded {
		h.quotaRejections[slices.Index(writeQuotas[:], quota)].Add(1)
	}
}

// exceededQuota returns the one of writeQuotas that has rejected a request, if any.
func (h *requestHandler) exceededQuota(result *fsm.Result, code kvoncev1.Code) (quota fsm.Setting, exceeded bool) {
	switch {
	case code == kvoncev1.Code_KEY_SPACE_FULL:
		return fsm.KeySpaceBytes, true
	case code == kvoncev1.Code_EPHEMERAL_FULL:
		return fsm.EphemeralKeys, true
	case result.Code == registry.ClientsFull:
		return fsm.MaxClients, true
	case result.Code == registry.UserClientsFull:
		return fsm.MaxClientsPerUser, true
	case result.Code != registry.AnswersFull || result.Retry: // A log entry's budget is not a quota.
		return 0, false
	case result.Limit == h.replica.View().Settings()[fsm.TotalAnswerBytes]:
		return fsm.TotalAnswerBytes, true
	}
	return fsm.ClientAnswerBytes, true
}
