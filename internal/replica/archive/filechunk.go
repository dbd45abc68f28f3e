package archive

import (
	"crypto/sha256"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// The first byte of a request tells its kind. From feature level 5, a transfer starts with the
// quotas, which allow the follower to use generations.
const (
	quotaRequest = chunkVersion + 1 + iota
	fileRequest
)

func encodeQuota(cluster [16]byte, quota Size) []byte {
	return appendChecksum(appendNumbers(append([]byte{quotaRequest}, cluster[:]...), &quota.Records, &quota.Bytes))
}

func decodeQuota(request []byte) (cluster [16]byte, quota Size, err error) {
	in := openChecked(request, quotaRequest)
	copy(cluster[:], in.Fixed(len(cluster)))
	readNumbers(in, &quota.Records, &quota.Bytes)
	return cluster, quota, in.Done()
}

// fileChunk is a request with a part of a sealed generation's file.
type fileChunk struct {
	cluster [16]byte
	content [sha256.Size]byte // see seal
	sealSum uint64
	file    sealedFile
	offset  uint64
	data    []byte
}

func (c *fileChunk) append(b []byte) []byte {
	b = append(append(append(b, fileRequest), c.cluster[:]...), c.content[:]...)
	return appendChecksum(canon.AppendBytes(appendNumbers(c.file.append(b), &c.sealSum, &c.offset), c.data))
}

func decodeFileChunk(request []byte) (c fileChunk, err error) {
	in := openChecked(request, fileRequest)
	copy(c.cluster[:], in.Fixed(len(c.cluster)))
	copy(c.content[:], in.Fixed(len(c.content)))
	c.file, c.sealSum, c.offset = decodeSealedFile(in), in.Uint(), in.Uint()
	c.data = in.Bytes(c.file.size - min(c.file.size, c.offset))
	return c, in.Done()
}

// fileStatus starts the response to a fileChunk. The offset that the follower wants follows it.
type fileStatus byte

const (
	fileIncomplete fileStatus = iota
	fileStored
	fileCorrupt
	generationStored
)
