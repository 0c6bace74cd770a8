package qemu

import (
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
)

// ShareCPU changes the CPU limit and weight of a running guest, in the units of [Spec], and records them in the state
// file for a restarted agent (Sauh's per-node service) and for migration targets. On error the guest keeps its previous
// values. Without the cpu controller it returns fs.ErrNotExist.
func (p *Process) ShareCPU(limit float64, units int64) error {
	now, group := p.Spec(), sys.Cgroup(p.facts.Cgroup)
	err := shareCPU(group, limit, units)
	if err == nil {
		next := p.state()
		next.Spec.CPULimit, next.Spec.CPUUnits = limit, units
		err = p.saveState(next)
	}
	if err != nil {
		_ = shareCPU(group, now.CPULimit, now.CPUUnits) // one of the two values may have been applied
	}
	return err
}

// shareCPU preserves a temporary priority: the new weight takes effect when that priority is reset.
func shareCPU(group sys.Cgroup, limit float64, units int64) error {
	before, err := group.Weight()
	if err != nil {
		return err
	}
	_, changed, err := group.Mark(savedWeightMark)
	if err != nil {
		return err
	}
	if err := group.ShareCPU(limit, units); err != nil || !changed {
		return err
	}
	usual, err := group.Weight()
	if err != nil {
		return err
	}
	if err := group.SetMark(savedWeightMark, []byte(strconv.Itoa(usual))); err != nil {
		return err
	}
	return group.SetCPUWeight(before)
}
