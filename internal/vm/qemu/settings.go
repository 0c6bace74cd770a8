package qemu

import "sauh.dev/sauh/internal/core/pveconf"

// Settings returns the QMP commands for settings that the command line cannot express. Start executes them.
func (s Spec) Settings() []Command {
	var all []Command
	for _, d := range s.Disks {
		if d.Limits != (pveconf.Limits{}) && !d.Empty() {
			all = append(all, d.Throttle())
		}
	}
	for _, n := range s.NICs {
		if n.LinkDown {
			all = append(all, n.Link())
		}
	}
	return all
}
