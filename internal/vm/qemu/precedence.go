package qemu

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
)

// Precedence is who gets the processors first where there are not enough for all guests of a node.
type Precedence int

// The precedences. First is for a guest that stands still while it moves and has to catch up, Last for a process that only
// has to end.
const (
	Usual Precedence = iota
	First
	Last
)

// FirstNice is the nice value of the precedence First: behind the agent, which renews the lease of all guests.
const FirstNice = -15

// usualWeight is the mark of a cgroup that says what its weight was before a precedence changed it. An agent that ends meanwhile leaves it
// to the next one.
const usualWeight = "sauh.weight"

// SetPrecedence has the scheduler prefer the process or put it behind. It is idempotent, and needs no QEMU that answers.
func (p *Process) SetPrecedence(to Precedence) error {
	weight, nice := 0, 0
	switch to {
	case First:
		weight, nice = 10000, FirstNice
	case Last:
		weight, nice = 1, 19
	case Usual:
	}
	err := errors.Join(setWeight(sys.Cgroup(p.facts.Cgroup), weight), sys.SetSessionNice(p.facts.PID, nice))
	if err != nil && p.Running() {
		return fmt.Errorf("set CPU priority of guest %s: %w", p.vmid, err)
	}
	return nil
}

// setWeight changes a cgroup's weight, 0 to what it was before the first change. Without the cpu controller it does nothing.
func setWeight(group sys.Cgroup, weight int) error {
	now, err := group.Weight()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	before, changed, err := group.Mark(usualWeight)
	switch {
	case err != nil || weight == 0 && !changed:
		return err
	case weight == 0:
		if weight, err = strconv.Atoi(string(before)); err != nil {
			return fmt.Errorf("original CPU weight: %w", err)
		}
		return errors.Join(group.SetWeight(weight), group.ClearMark(usualWeight))
	case !changed:
		if err := group.SetMark(usualWeight, []byte(strconv.Itoa(now))); err != nil {
			return err
		}
	}
	return group.SetWeight(weight)
}
