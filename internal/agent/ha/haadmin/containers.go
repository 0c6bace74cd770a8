package haadmin

import (
	"slices"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkContainers refuses new settings in ha/resources.cfg that do not fit the kind of their guest. Settings that were
// there before pass, so that they do not block other changes.
func checkContainers(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseHAResources(old) // if the old file cannot be parsed, all settings count as new
	for _, r := range all {
		if r.Unsupported != "" || len(r.After)+len(r.ResetOn) == 0 {
			continue
		}
		var was pveconf.HAResource
		if i := guest.FindResource(before, r.VMID); i >= 0 {
			was = before[i]
		}
		if r.Kind() == model.CT && len(r.ResetOn) > 0 && !slices.Equal(r.ResetOn, was.ResetOn) {
			return model.Invalidf("reset-on", "%s has no kernel or guest agent of its own to watch; omit reset-on",
				r.SID())
		}
		for _, a := range r.After {
			if i := guest.FindResource(all, a.VMID); i >= 0 && !slices.Contains(was.After, a) {
				if err := checkDependency(a, all[i]); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func checkDependency(a pveconf.HAAfter, on pveconf.HAResource) error {
	switch {
	case a.Kind != "" && a.Kind != on.Kind():
		return model.Invalidf("after", "%s", pveconf.WrongKind(a.VMID, on.Kind()))
	case on.Kind() != model.CT:
		return nil
	case a.WaitForAgent:
		return model.Invalidf("after", "%s has no guest agent; use %[1]s:30 to wait until it has run for 30 s",
			on.SID())
	}
	return nil
}
