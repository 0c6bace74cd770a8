package lxc

import (
	"slices"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Exposures lists the defects of the running storage daemon that concern the container's volumes.
func (p *Process) Exposures() []qemubug.Exposure {
	var all []qemubug.Exposure
	for _, e := range p.exports() {
		all = append(all, e.exposures(p.state.Spec)...)
	}
	return all
}

// alignsZeroes reports whether parts of clusters must be zeroed with ordinary writes, which QEMU does not lose.
func (e export) alignsZeroes() bool {
	return e.Image.Format == storage.QCOW2 && qemubug.QCOW2ZeroLoss.Affects(e.QEMU)
}

func (e export) exposures(s Spec) []qemubug.Exposure {
	disk := e.disk()
	if i := slices.IndexFunc(s.Mounts, func(m Mount) bool { return m.Key == e.Key }); i >= 0 {
		disk.Volume = s.Mounts[i].Volume
	}
	all := qemu.Spec{QEMU: e.QEMU, Disks: []qemu.Disk{disk}}.Exposures()
	aligned := func(x qemubug.Exposure) bool { return x.Defect == qemubug.QCOW2ZeroLoss } // see alignsZeroes
	return slices.DeleteFunc(all, aligned)
}
