package vma

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
)

// Writer writes an archive. It must not be used after an error.
type Writer struct {
	to      io.Writer
	uuid    [16]byte
	devices []Device
	next    []int64 // the first cluster of each device that is not yet in the archive

	extent   []byte // the header and the data of the current extent
	clusters int    // in the current extent
	zeroes   [blockSize]byte
}

// NewWriter writes the header. It returns model.ErrInvalid for one that Proxmox VE could not restore.
func NewWriter(to io.Writer, h Header) (*Writer, error) {
	w := &Writer{to: to, devices: h.Devices, next: make([]int64, len(h.Devices))}
	_, _ = rand.Read(w.uuid[:]) // never fails
	header, err := h.encode(w.uuid[:])
	if err != nil {
		return nil, err
	}
	if _, err := to.Write(header); err != nil {
		return nil, err
	}
	w.extent = make([]byte, extentHeaderSize, extentHeaderSize+clustersPerExtent*ClusterSize)
	return w, nil
}

// Write adds data of the device with an index in Header.Devices. Offsets are multiples of ClusterSize and ascend for
// each device. The clusters that are skipped, and the rest of the last cluster of data, are zeroes.
func (w *Writer) Write(device int, offset int64, data []byte) error {
	d := w.devices[device]
	if offset%ClusterSize != 0 || offset < w.next[device]*ClusterSize || offset+int64(len(data)) > d.Size {
		return fmt.Errorf("write %d bytes at offset %d of %s: out of order or out of range", len(data), offset, d.Name)
	}
	if err := w.skip(device, offset/ClusterSize); err != nil {
		return err
	}
	for cluster := range slices.Chunk(data, ClusterSize) {
		if err := w.add(device, cluster); err != nil {
			return err
		}
	}
	return nil
}

// Close completes all devices with zeroes. It does not close the underlying writer.
func (w *Writer) Close() error {
	for i, d := range w.devices {
		if err := w.skip(i, d.clusters()); err != nil {
			return err
		}
	}
	return w.flush()
}

func (w *Writer) skip(device int, toCluster int64) error {
	for w.next[device] < toCluster {
		if err := w.add(device, nil); err != nil {
			return err
		}
	}
	return nil
}

// add appends the next cluster of a device to the extent.
func (w *Writer) add(device int, cluster []byte) error {
	var mask uint16
	for i := 0; i*blockSize < len(cluster); i++ {
		block := cluster[i*blockSize : min(len(cluster), (i+1)*blockSize)]
		if !bytes.Equal(block, w.zeroes[:len(block)]) {
			mask |= 1 << i
			w.extent = append(append(w.extent, block...), w.zeroes[len(block):]...)
		}
	}
	entry := w.extent[clustersAt+w.clusters*clusterEntrySize:]
	binary.BigEndian.PutUint16(entry, mask)
	entry[clusterDeviceAt] = byte(device + 1)
	binary.BigEndian.PutUint32(entry[clusterNumberAt:], uint32(w.next[device]))
	w.next[device]++
	if w.clusters++; w.clusters == clustersPerExtent {
		return w.flush()
	}
	return nil
}

func (w *Writer) flush() error {
	if w.clusters == 0 {
		return nil
	}
	header := w.extent[:extentHeaderSize]
	copy(header, extentMagic)
	binary.BigEndian.PutUint16(header[blockCountAt:], uint16((len(w.extent)-extentHeaderSize)/blockSize))
	copy(header[uuidAt:], w.uuid[:])
	setChecksum(header, extentSumAt)
	_, err := w.to.Write(w.extent)
	clear(header)
	w.extent, w.clusters = header, 0
	return err
}
