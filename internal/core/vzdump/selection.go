package vzdump

import (
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Empty reports whether s names no guests.
func (s Selection) Empty() bool { return len(s.VMIDs) == 0 && s.Pool == "" && !s.All }

// Select returns the selected guests in ascending order. guests are all guests of the cluster, and pool are the members
// of s.Pool. missing are the guests that s.VMIDs names but that do not exist; report them as failures.
func (s Selection) Select(guests, pool []model.VMID) (selected, missing []model.VMID) {
	exists := make(map[model.VMID]bool, len(guests))
	for _, id := range guests {
		exists[id] = true
	}
	wanted := s.VMIDs
	switch {
	case s.Pool != "":
		wanted = pool
	case s.All:
		wanted = guests
	}
	for _, id := range slices.Sorted(slices.Values(wanted)) {
		switch {
		case slices.Contains(s.Exclude, id):
		case exists[id]:
			selected = append(selected, id)
		case len(s.VMIDs) > 0:
			missing = append(missing, id)
		}
	}
	return selected, missing
}
