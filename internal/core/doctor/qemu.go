package doctor

import (
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
)

// Defect is a QEMU defect or a disk fault, with the running guests that it concerns.
type Defect struct {
	Issue
	Guests []model.VMID `json:"guests"`
}

// AddGuestQEMU records the QEMU version of a running guest, if that is not supported.
func (n *Node) AddGuestQEMU(id model.VMID, v qemubug.Version) {
	if v.Known() && !v.Supported() {
		n.AddDefect(id, QEMUDefect, "still on QEMU "+v.String())
	}
}

// AddDefect records that a QEMU defect concerns a guest of the node.
func (n *Node) AddDefect(id model.VMID, code Code, text string) {
	n.Defects = merge(n.Defects, Defect{Issue{code, text}, []model.VMID{id}})
}

func merge(all []Defect, d Defect) []Defect {
	i := slices.IndexFunc(all, func(o Defect) bool { return o.Issue == d.Issue })
	if i < 0 {
		i, all = len(all), append(all, Defect{Issue: d.Issue})
	}
	all[i].Guests = slices.Compact(slices.Sorted(slices.Values(append(all[i].Guests, d.Guests...))))
	return all
}

// defects adds one finding per defect and QEMU version, however many nodes and guests have it.
func (f *findings) defects(nodes []Node) {
	var all []Defect
	for _, n := range nodes {
		for _, d := range n.Defects {
			all = merge(all, d)
		}
	}
	for _, d := range all {
		for _, n := range nodes {
			if d.Code.known() && slices.ContainsFunc(n.Defects, func(o Defect) bool { return o.Issue == d.Issue }) {
				f.add(n.Name, d.Code, "%s: %s", nameGuests(d.Guests), d.Text)
			}
		}
	}
}

// namedGuests is how many guests a finding names, which keeps it within a few lines.
const namedGuests = 20

func nameGuests(ids []model.VMID) string {
	if len(ids) == 1 {
		return "guest " + ids[0].String()
	}
	var names []string
	for _, id := range ids[:min(len(ids), namedGuests)] {
		names = append(names, id.String())
	}
	if more := len(ids) - namedGuests; more > 0 {
		names = append(names, fmt.Sprintf("%d more (see 'sauh doctor --json')", more))
	}
	return "guests " + enumerate(names)
}
