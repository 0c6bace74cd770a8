package storage

import (
	"encoding/binary"
	"io"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// The formats of Virtual PC, Hyper-V and Azure, by QEMU's names.
const (
	formatVHD  = "vpc"
	formatVHDX = "vhdx"
)

// A VHD image ends in a footer. Unless its size is fixed, it also starts with a copy of it.
const (
	vhdMagic      = "conectix"
	vhdFooterSize = 512
	vhdSizeAt     = 48
	vhdTypeAt     = 60
	vhdFixed      = 2
	vhdDynamic    = 3
)

// isFixedVHD reports whether data is a disk followed by its VHD footer. A raw image whose guest has stored a VHD
// footer in the last sector is told apart by the size in the footer.
func isFixedVHD(data *io.SectionReader) bool {
	footer, at := make([]byte, vhdFooterSize), data.Size()-vhdFooterSize
	if _, err := data.ReadAt(footer, at); err != nil {
		return false
	}
	return strings.HasPrefix(string(footer), vhdMagic) && binary.BigEndian.Uint32(footer[vhdTypeAt:]) == vhdFixed &&
		binary.BigEndian.Uint64(footer[vhdSizeAt:]) == uint64(at)
}

// checkVHD refuses a differencing image, which qemu-img would read with zeroes in place of its parent's data.
func checkVHD(file string, data *io.SectionReader) error {
	footer := make([]byte, vhdFooterSize)
	if _, err := data.ReadAt(footer, 0); err != nil {
		return corruptImageError(file, "it is shorter than its header")
	}
	if kind := binary.BigEndian.Uint32(footer[vhdTypeAt:]); string(footer[:len(vhdMagic)]) == vhdMagic &&
		kind > vhdDynamic {
		return differencingDiskError(file)
	}
	return nil
}

func differencingDiskError(file string) error {
	return model.Invalidf("import-from", "%s is a differencing disk, which has only the changes to its parent: "+
		"delete the checkpoints or merge the disk with Merge-VHD, and import the result", file)
}

// explainVHDX explains the refusals of qemu-img that do not mean corruption. It returns nil for others.
func explainVHDX(file string, failed *ToolError) error {
	switch {
	case strings.EqualFold(filepath.Ext(file), ".avhdx"):
		return differencingDiskError(file)
	case failed.StderrContains("log that needs to be replayed"):
		return model.Invalidf("import-from", "%s was copied while it was in use: shut down its machine and copy it "+
			"again, or replay its log with `qemu-img check -f vhdx -r all`", file)
	case failed.StderrContains("Operation not supported"):
		return model.Invalidf("import-from", "%s is a differencing disk or has 4 KiB logical sectors, which QEMU "+
			"cannot read: merge a differencing disk with Merge-VHD, and import the result", file)
	}
	return nil
}
