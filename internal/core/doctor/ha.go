package doctor

import (
	"cmp"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// listedCauses limits how many distinct reasons are listed for HA guests, since each guest may have its own.
const listedCauses = 10

// Verdict is the result of `ha check` for an HA resource that is down or, if Down is false, would not be recovered
// after a failure of its node.
type Verdict struct {
	SID    string
	VMID   model.VMID
	Node   string
	Down   bool
	Reason string
}

// Causes describes verdicts in one line for each reason, the most frequent first.
func Causes(all []Verdict) (lines []string) {
	var reasons []string
	guests := map[string][]string{}
	for _, v := range all {
		if guests[v.Reason] == nil {
			reasons = append(reasons, v.Reason)
		}
		guests[v.Reason] = append(guests[v.Reason], v.SID)
	}
	slices.SortStableFunc(reasons, func(a, b string) int { return cmp.Compare(len(guests[b]), len(guests[a])) })
	var others []string
	for i, reason := range reasons {
		if i < listedCauses {
			lines = append(lines, nameResources(guests[reason])+": "+reason)
		} else {
			others = append(others, guests[reason]...)
		}
	}
	if len(others) > 0 {
		lines = append(lines, nameResources(others)+": see 'sauh ha check'")
	}
	return lines
}

func nameResources(sids []string) string {
	if more := len(sids) - namedGuests; more > 0 {
		sids = append(sids[:namedGuests:namedGuests], fmt.Sprintf("%d more", more))
	}
	return enumerate(sids)
}

func (f *findings) verdicts(all []Verdict) {
	for code, down := range map[Code]bool{HAGuestDown: true, HAUnprotected: false} {
		for _, line := range Causes(
			slices.DeleteFunc(slices.Clone(all), func(v Verdict) bool { return v.Down != down }),
		) {
			f.add("", code, "%s", line)
		}
	}
}
