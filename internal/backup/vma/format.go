// Package vma writes and reads Proxmox VE's Virtual Machine Archive format as a stream.
//
// An archive is a header with configuration files and a table of devices, followed by extents. Each extent lists up to
// 59 clusters of 64 KiB and contains their blocks of 4 KiB that are not zero. The format has no end marker: an archive
// is complete when every cluster of every device has appeared once. Its checksums cover only the headers, so this
// package does not detect damaged disk data.
//
// The layout is that of vma_spec.txt in Proxmox's pve-qemu repository, except where real archives differ: the length
// of a blob is little-endian, the first blob is at offset 1, and the blob buffer's size is not a multiple of 512.
//
// Invariant: memory use is bounded, whatever an archive claims and however large its disks are. Start reading with
// [NewWriter] and [NewReader].
package vma

import (
	"bytes"
	"crypto/md5"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// ClusterSize is the unit in which an archive accounts for a device.
	ClusterSize = 64 << 10
	// SectorSize is the unit in which Proxmox VE restores a device.
	SectorSize = 512
	// VMState is the name of the device that holds a VM's memory. Its size is only an estimate.
	VMState = "vmstate"

	blockSize        = 4 << 10
	blocksPerCluster = ClusterSize / blockSize
	maxDeviceSize    = ClusterSize << 32 // cluster numbers have 32 bits
	maxDevices       = 254               // Proxmox VE uses neither ID 0 nor 255
	maxBlobSize      = 1<<16 - 1
	// maxHeaderSize is far more than the two files of a real archive can take.
	maxHeaderSize = 4 << 20
)

// The layout of the archive's header.
const (
	headerMagic   = Magic
	formatVersion = 1

	versionAt     = 4
	uuidAt        = 8 // also in an extent's header
	timeAt        = 24
	headerSumAt   = 32
	blobsOffsetAt = 48
	blobsSizeAt   = 52
	headerSizeAt  = 56
	fileNamesAt   = 2044
	fileDataAt    = 3068
	devicesAt     = 4096
	blobsAt       = 12288

	tableEntries    = 256 // of files, and of devices
	deviceEntrySize = 32
	deviceSizeAt    = 8
)

// The layout of an extent's header.
const (
	extentMagic = "VMAE\x00\x00"

	blockCountAt     = 6
	extentSumAt      = 24
	clustersAt       = 40
	extentHeaderSize = 512

	clustersPerExtent = 59
	clusterEntrySize  = 8
	clusterDeviceAt   = 3
	clusterNumberAt   = 4
)

// Header describes an archive.
type Header struct {
	// Time has a resolution of seconds.
	Time time.Time
	// Files are configuration files by name.
	Files   map[string][]byte
	Devices []Device
}

// Device is a disk in an archive.
type Device struct {
	Name string
	Size int64 // bytes
}

func (d Device) clusters() int64 { return (d.Size + ClusterSize - 1) / ClusterSize }

// setChecksum stores the checksum of a header in the field at the given offset, and reports whether the field was
// already correct.
func setChecksum(header []byte, at int) bool {
	field := header[at : at+md5.Size]
	old := [md5.Size]byte(field)
	clear(field)
	sum := md5.Sum(header)
	copy(field, sum[:])
	return bytes.Equal(old[:], field)
}

func corrupt(format string, args ...any) error {
	return model.Errorf(backup.ErrCorrupt, format, args...)
}

// Magic is the start of every archive.
const Magic = "VMA\x00"
