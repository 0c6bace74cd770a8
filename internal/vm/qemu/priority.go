package qemu

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
)

// Priority is a guest's CPU scheduling priority relative to the other guests of its node.
type Priority int

// Values of Priority. PriorityHigh is for a guest that is paused for a migration and must catch up, and PriorityLow for
// a process that only has to exit.
const (
	PriorityNormal Priority = iota
	PriorityHigh
	PriorityLow
)

// HighPriorityNice is the nice value of PriorityHigh. It ranks below the agent (Sauh's per-node service), which must
// renew the node's HA lease in time for all guests.
const HighPriorityNice = -15

// savedWeightMark is the cgroup mark (an extended attribute) that stores the weight from before a priority change, so
// that a restarted agent can restore it.
const savedWeightMark = "sauh.weight"

// SetPriority sets the scheduling priority of the process. It is idempotent and works even if QEMU is unresponsive.
func (p *Process) SetPriority(to Priority) error {
	weight, nice := 0, 0
	switch to {
	case PriorityHigh:
		weight, nice = 10000, HighPriorityNice
	case PriorityLow:
		weight, nice = 1, 19
	case PriorityNormal:
	}
	err := errors.Join(setWeight(sys.Cgroup(p.facts.Cgroup), weight), sys.SetSessionNice(p.facts.PID, nice))
	if err != nil && p.Running() {
		return fmt.Errorf("set CPU priority of guest %s: %w", p.vmid, err)
	}
	return nil
}

// setWeight sets a cgroup's CPU weight, or restores the original if weight is 0. Without the cpu controller it does
// nothing.
func setWeight(group sys.Cgroup, weight int) error {
	now, err := group.Weight()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	before, changed, err := group.Mark(savedWeightMark)
	switch {
	case err != nil || weight == 0 && !changed:
		return err
	case weight == 0:
		if weight, err = strconv.Atoi(string(before)); err != nil {
			return fmt.Errorf("original CPU weight: %w", err)
		}
		return errors.Join(group.SetCPUWeight(weight), group.ClearMark(savedWeightMark))
	case !changed:
		if err := group.SetMark(savedWeightMark, []byte(strconv.Itoa(now))); err != nil {
			return err
		}
	}
	return group.SetCPUWeight(weight)
}
