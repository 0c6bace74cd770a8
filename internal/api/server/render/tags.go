package render

import (
	"slices"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// VisibleTags returns the tags of the guests that the user may see, sorted and each once.
func VisibleTags(c *rest.Call, byGuest map[model.VMID][]string) []string {
	var all []string
	for id, tags := range byGuest {
		if c.Caller.Has("/vms/"+id.String(), "VM.Audit") {
			all = append(all, tags...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
