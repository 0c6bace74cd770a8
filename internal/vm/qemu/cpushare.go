package qemu

import (
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
)

// ShareCPU gives a guest that runs another limit and weight, as [Spec] has them, and notes them for later agents and for the node that the guest moves to. If it
// fails the guest has those that it had; without the controller cpu it gives fs.ErrNotExist.
func (p *Process) ShareCPU(limit float64, units int64) error {
	now, group := p.Spec(), sys.Cgroup(p.facts.Cgroup)
	err := shareCPU(group, limit, units)
	if err == nil {
		next := p.state()
		next.Spec.CPULimit, next.Spec.CPUUnits = limit, units
		err = p.write(next)
	}
	if err != nil {
		_ = shareCPU(group, now.CPULimit, now.CPUUnits) // one of the two may have been taken
	}
	return err
}

// shareCPU leaves a precedence as it is: the new weight is the one that comes back after it.
func shareCPU(group sys.Cgroup, limit float64, units int64) error {
	before, err := group.Weight()
	if err != nil {
		return err
	}
	_, changed, err := group.Mark(usualWeight)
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
	if err := group.SetMark(usualWeight, []byte(strconv.Itoa(usual))); err != nil {
		return err
	}
	return group.SetWeight(before)
}
