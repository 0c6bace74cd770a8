package vma

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/bits"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// maxChunk is the most data that Next returns at once.
const maxChunk = 1 << 20

// Reader reads an archive. Its errors are backup.ErrCorrupt, model.ErrInvalid for an archive that it does not support,
// and those of the underlying reader. It must not be used after an error.
type Reader struct {
	Header

	from    io.Reader
	uuid    []byte
	streams [tableEntries]*stream // by device ID
	pages   int                   // of all streams
	runs    []run                 // the rest of the current extent
	buffer  []byte

	done, total int64 // see Progress
}

// stream is the state of a device.
type stream struct {
	Device
	seen clusterSet
}

// run is a sequence of blocks that are adjacent both in the archive and on their device.
type run struct {
	stream         *stream
	offset, length int64
}

// Chunk is data of a device. What no chunk covers is zero.
type Chunk struct {
	Device string
	Offset int64
	// Data is valid until the next call of Next. It ends within the device, unless that is VMState.
	Data []byte
}

// NewReader reads the header, and nothing beyond it.
func NewReader(from io.Reader) (*Reader, error) {
	raw, err := readHeader(from)
	if err != nil {
		return nil, err
	}
	files, err := raw.files()
	if err != nil {
		return nil, err
	}
	devices, ids, err := raw.devices()
	if err != nil {
		return nil, err
	}
	r := &Reader{Time: raw.time(), Files: files, Devices: devices, from: from, uuid: raw.uuid()}
	for i, id := range ids {
		r.streams[id] = &stream{Device: devices[i], seen: clusterSet{pages: map[int64]*page{}}}
		r.total += devices[i].Size
	}
	return r, nil
}

// Next returns the next data, in the order of the archive. It returns io.EOF at the end of a complete archive.
func (r *Reader) Next() (Chunk, error) {
	for len(r.runs) == 0 {
		if err := r.readExtent(); err != nil {
			return Chunk{}, err
		}
	}
	next := r.runs[0]
	r.runs = r.runs[1:]
	data := slices.Grow(r.buffer[:0], int(next.length))[:next.length]
	r.buffer = data
	r.done += next.length
	if err := readFull(r.from, data); err != nil {
		return Chunk{}, err
	}
	if next.stream.Name != VMState {
		data = data[:min(next.length, next.stream.Size-next.offset)]
	}
	return Chunk{Device: next.stream.Name, Offset: next.offset, Data: data}, nil
}

// Progress returns how many bytes of the devices have been read, including zeroes, and how many there are.
func (r *Reader) Progress() (done, total int64) {
	return min(r.done, r.total), r.total
}

// readExtent reads an extent's header, and turns it into runs.
func (r *Reader) readExtent() error {
	header := make([]byte, extentHeaderSize)
	if _, err := io.ReadFull(r.from, header[:1]); errors.Is(err, io.EOF) {
		return r.end()
	} else if err != nil {
		return err
	}
	if err := readFull(r.from, header[1:]); err != nil {
		return err
	}
	switch {
	case !bytes.HasPrefix(header, []byte(extentMagic)) || !setChecksum(header, extentSumAt):
		return corrupt("the header of an extent is damaged")
	case !bytes.HasPrefix(header[uuidAt:], r.uuid):
		return corrupt("an extent belongs to another archive")
	}
	blocks := 0
	for entry := range slices.Chunk(header[clustersAt:], clusterEntrySize) {
		id, mask := entry[clusterDeviceAt], binary.BigEndian.Uint16(entry)
		if id == 0 {
			continue
		}
		if r.streams[id] == nil {
			return corrupt("an extent refers to the unknown device %d", id)
		}
		cluster := int64(binary.BigEndian.Uint32(entry[clusterNumberAt:]))
		if err := r.account(r.streams[id], cluster, mask); err != nil {
			return err
		}
		r.addRuns(r.streams[id], cluster, mask)
		blocks += bits.OnesCount16(mask)
		r.done += int64(bits.OnesCount16(^mask)) * blockSize
	}
	if claimed := int(binary.BigEndian.Uint16(header[blockCountAt:])); claimed != blocks {
		return corrupt("an extent claims %d blocks, but lists %d", claimed, blocks)
	}
	return nil
}

// account checks a cluster, and records that it has appeared.
func (r *Reader) account(s *stream, cluster int64, mask uint16) error {
	lastBlock := cluster*ClusterSize + int64(max(0, bits.Len16(mask)-1))*blockSize
	switch {
	case s.Name == VMState && cluster != s.seen.count:
		return corrupt("cluster %d of %s is out of order", cluster, s.Name)
	case s.Name == VMState:
	case cluster >= s.clusters():
		return corrupt("cluster %d is beyond the end of %s", cluster, s.Name)
	// Proxmox VE accepts a whole last cluster, of which it drops the excess.
	case lastBlock >= s.Size && mask != 1<<blocksPerCluster-1:
		return corrupt("a block of cluster %d is beyond the end of %s", cluster, s.Name)
	}
	before := len(s.seen.pages)
	if !s.seen.add(cluster) {
		return corrupt("cluster %d of %s appears twice", cluster, s.Name)
	}
	if r.pages += len(s.seen.pages) - before; r.pages > maxPages {
		return model.Errorf(model.ErrInvalid,
			"the clusters are scattered over more than %d TiB, which is not supported",
			maxPages*pageClusters*ClusterSize>>40)
	}
	return nil
}

func (r *Reader) addRuns(s *stream, cluster int64, mask uint16) {
	for i := range int64(blocksPerCluster) {
		if mask&(1<<i) == 0 {
			continue
		}
		offset := cluster*ClusterSize + i*blockSize
		if n := len(r.runs); n > 0 {
			last := &r.runs[n-1]
			// A run must start within its device.
			beyond := offset >= s.Size && s.Name != VMState
			if last.stream == s && last.offset+last.length == offset && (last.length < maxChunk-ClusterSize || beyond) {
				last.length += blockSize
				continue
			}
		}
		r.runs = append(r.runs, run{stream: s, offset: offset, length: blockSize})
	}
}

// end returns io.EOF if nothing is missing.
func (r *Reader) end() error {
	for _, s := range r.streams {
		if s != nil && s.Name != VMState && s.seen.count < s.clusters() {
			return corrupt("it is truncated: %d of the %d clusters of %s are missing",
				s.clusters()-s.seen.count, s.clusters(), s.Name)
		}
	}
	return io.EOF
}

func readFull(r io.Reader, p []byte) error {
	_, err := io.ReadFull(r, p)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return truncated()
	}
	return err
}

func truncated() error { return corrupt("it is truncated") }
