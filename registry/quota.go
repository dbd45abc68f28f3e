package registry

// Two quotas limit the stored responses: one for each client, and one for all clients together.
//
// A client frees space by acknowledging responses, which may have to wait for its first outstanding
// request. That request is therefore exempt from the client's quota, and also from the total quota
// if its response is small. Without these exemptions, the client could not make progress.

// exceededQuota returns the quota that would be exceeded by storing the response, or 0 if the
// response fits.
func (o *OpenClient) exceededQuota(limits Limits, response *storedResponse) uint64 {
	isFirstOutstanding := response.seq == o.current.First
	isSmall := len(response.bytes) <= smallResponse

	exceedsClientQuota := o.current.responseBytes+response.size() > limits.ClientResponseBytes
	if exceedsClientQuota && !isFirstOutstanding {
		return limits.ClientResponseBytes
	}
	exceedsTotalQuota := o.registry.responseBytes+response.size() > limits.TotalResponseBytes
	isExemptFromTotal := isFirstOutstanding && isSmall
	if exceedsTotalQuota && !isExemptFromTotal {
		return limits.TotalResponseBytes
	}
	return 0
}

// ResponseSpace returns the length of the longest response that can be stored for a request now, or
// 0 if none can. A [Command] whose effects cannot be discarded calls it from Evaluate.
func (o *OpenClient) ResponseSpace(limits Limits, seq uint64) uint64 {
	totalSpace := freeSpace(limits.TotalResponseBytes, o.registry.responseBytes)
	if seq != o.current.First {
		clientSpace := freeSpace(limits.ClientResponseBytes, o.current.responseBytes)
		return min(totalSpace, clientSpace)
	}
	// The exemptions apply, but the limit on a single response remains.
	exemptSpace := max(totalSpace, smallResponse)
	longestResponse := freeSpace(limits.MaxResponse(), 0)
	return min(exemptSpace, longestResponse)
}

// freeSpace returns the length of the longest response that fits in a quota, after its overhead.
func freeSpace(quota, used uint64) uint64 {
	needed := used + ResponseOverhead
	if needed >= quota {
		return 0
	}
	return quota - needed
}

// countResponse adds a response to the usage of both quotas.
func (o *OpenClient) countResponse(response *storedResponse) {
	o.current.responses++
	o.current.responseBytes += response.size()
	o.registry.responseBytes += response.size()
}

// uncountResponse reverses countResponse.
func (o *OpenClient) uncountResponse(response *storedResponse) {
	o.current.responses--
	o.current.responseBytes -= response.size()
	o.registry.responseBytes -= response.size()
}
