package diskfault

import (
	"context"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// postInterval combines the guests of one storage, which fail one after the other, into few notifications.
	postInterval = time.Minute
	// forgetAfter is how long a fault must have been absent before it is reported again.
	forgetAfter = 15 * time.Minute
	postTimeout = 10 * time.Second
)

// Findings lists the current faults of this node's guests for `sauh doctor`.
func (s *Service) Findings() (all []doctor.Defect) {
	running := s.deps.Running()
	for _, id := range slices.Sorted(maps.Keys(running)) {
		for _, f := range running[id].DiskFaults() {
			all = append(all, doctor.Defect{
				Code: codeOf(f), Text: f.String(), Guests: []model.VMID{id},
			})
		}
	}
	return all
}

func codeOf(f guest.DiskFault) doctor.Code {
	if f.ReadOnly {
		return doctor.GuestReadOnly
	}
	return doctor.GuestIOHeld
}

// reporter tracks the notifications for one kind of fault.
type reporter struct {
	code doctor.Code
	// seen is when each guest last had the fault. unsent are the faults that have not been reported, and next is the
	// earliest time of the next notification.
	seen   map[model.VMID]time.Time
	unsent []doctor.Defect
	next   time.Time
}

// Report sends notifications about new faults, even short ones, until ctx ends.
func (s *Service) Report(ctx context.Context) {
	var reporters []*reporter
	for _, code := range []doctor.Code{doctor.GuestIOHeld, doctor.GuestReadOnly} {
		reporters = append(reporters, &reporter{code: code, seen: map[model.VMID]time.Time{}})
	}
	for ; ctx.Err() == nil; wait.Sleep(ctx, pollInterval/2) {
		findings, now := s.Findings(), time.Now()
		for _, r := range reporters {
			if r.observe(findings, now); len(r.unsent) > 0 && !now.Before(r.next) {
				s.post(ctx, r, now)
			}
		}
	}
}

func (r *reporter) observe(findings []doctor.Defect, now time.Time) {
	maps.DeleteFunc(r.seen, func(_ model.VMID, at time.Time) bool { return now.Sub(at) > forgetAfter })
	for _, f := range findings {
		if f.Code != r.code {
			continue
		}
		if _, known := r.seen[f.Guests[0]]; !known {
			r.unsent = append(r.unsent, f)
		}
		r.seen[f.Guests[0]] = now
	}
}

func (s *Service) post(ctx context.Context, r *reporter, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, postTimeout)
	defer cancel()
	if err := s.deps.Post(ctx, notify.DiskFaults(s.deps.Node, r.unsent, now)); err != nil {
		s.deps.Log.Debug("cannot queue the notification about disk faults yet", "err", err)
		r.next = now.Add(reactInterval)
		return
	}
	r.unsent, r.next = nil, now.Add(postInterval)
}
