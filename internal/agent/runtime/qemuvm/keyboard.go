package qemuvm

import (
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// withDefaultKeyboard gives a display without a layout the one from datacenter.cfg. An unreadable file does not prevent
// a start.
func (s *Runtime) withDefaultKeyboard(spec qemu.Spec, err error) (qemu.Spec, error) {
	if err != nil || !spec.Display || spec.Keyboard != "" {
		return spec, err
	}
	if d, _, err := state.DecodeConfig(s.Roster.Cache.Snapshot(), state.DatacenterKey,
		pveconf.ParseDatacenter); err == nil {
		spec.Keyboard = d.Keyboard()
	}
	return spec, nil
}
