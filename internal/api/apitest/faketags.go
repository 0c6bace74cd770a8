package apitest

import (
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (r optionsRole) GuestTags() map[model.VMID][]string {
	tags := map[model.VMID][]string{}
	r.f.Change(func() {
		for _, g := range r.f.Guests {
			tags[g.VMID] = pveconf.SplitList(g.Tags)
		}
	})
	return tags
}
