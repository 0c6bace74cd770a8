package task

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Identities distinguish guests from earlier ones with the same ID, and users from earlier ones with the same name.
type Identities struct {
	// Guest returns the zero value if no guest with an identity has the ID.
	Guest func(model.VMID) model.Identity
	// UserSince is access.Config.Since.
	UserSince func(user string) int64
}

// SetIdentities is called when the node has become a member of a cluster.
func (ts *List) SetIdentities(i Identities) { ts.identities.Store(&i) }

// guestOf returns the identity of the guest that has a task's ID now.
func (ts *List) guestOf(id string) model.Identity {
	vmid, err := model.ParseVMID(id)
	if i := ts.identities.Load(); i != nil && err == nil {
		return i.Guest(vmid)
	}
	return model.Identity{}
}

// upidTime returns the time for the UPID of a user's task. It is never before the user's creation time, even if the
// nodes' clocks differ, because an earlier task would be attributed to a deleted user with the same name.
func (ts *List) upidTime(user string, now time.Time) time.Time {
	if i := ts.identities.Load(); i != nil {
		return time.Unix(max(now.Unix(), i.UserSince(user)), 0)
	}
	return now
}

// identify records the UID of the guest that a task is about: the guest that had the task's VMID when it started, or
// else the guest that it created.
func (ts *List) identify(t *Task) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.guest == "" {
		t.guest = ts.guestOf(t.rec.ID).UID
	}
}

// view returns a task as the API shows it.
func (ts *List) view(t *Task) model.Task {
	rec := t.record()
	t.mu.Lock()
	uid := t.guest
	t.mu.Unlock()
	present := ts.guestOf(rec.ID)
	mayBelongToPresent := uid == "" && (rec.End == 0 || present.Older)
	rec.Former = present.UID != "" && uid != present.UID && !mayBelongToPresent
	return rec
}
