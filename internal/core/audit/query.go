package audit

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// Query selects entries. Zero values select all.
type Query struct {
	VMID model.VMID
	// User is a token, a user with its tokens, or a name without a realm.
	User         string
	Since, Until int64 // Unix seconds, inclusive
	Limit        int   // the newest entries
}

// Select returns the part of e that q asks for.
func (q Query) Select(e Entry) (Entry, bool) {
	byUser := q.User == "" || e.User == q.User || strings.HasPrefix(e.User, q.User+"!") ||
		strings.HasPrefix(e.User, q.User+"@")
	if !byUser || e.Time < q.Since || q.Until != 0 && e.Time > q.Until {
		return e, false
	}
	if q.VMID == 0 {
		return e, true
	}
	e.Subjects = slices.DeleteFunc(slices.Clone(e.Subjects), func(s Subject) bool { return s.VMID != q.VMID })
	return e, e.VMID == q.VMID || len(e.Subjects) > 0
}

// For returns what a user may see of r. present describes the guest that has an ID now.
//
// Sys.Audit on "/" shows all entries, except for objects that the user may not read. Other users see the entries about
// guests on which they have VM.Audit, but not those of an earlier guest with the same ID, nor others' entries from when
// the guest was in another pool. They do not learn who else made a change.
func (r Record) For(user *access.Privileges, present func(model.VMID) Guest) (Entry, bool) {
	e, auditor := r.Entry, user.Has("/", "Sys.Audit")
	own := (e.User == user.ID() || strings.HasPrefix(e.User, user.ID()+"!")) && e.Time >= user.Since()
	seesGuest := func(id model.VMID) bool {
		if !user.Has("/vms/"+id.String(), "VM.Audit") {
			return false
		}
		if auditor {
			return true
		}
		was, is := r.Guests[id], present(id)
		return (was.UID == is.UID || was.UID == "" && is.Older) && (own || was.Pool == is.Pool)
	}
	e.Subjects = slices.DeleteFunc(slices.Clone(e.Subjects), func(s Subject) bool {
		if s.VMID != 0 && !seesGuest(s.VMID) {
			return true
		}
		return !(s.VMID != 0 && belongsToGuest(s.File) || auditor && mayRead(user, s))
	})
	if !own && !user.Has("/", "Sys.Syslog") { // which the same parameters in the journal require
		e.Params = nil
	}
	visible := len(e.Subjects) > 0
	switch {
	case e.Result == "":
	case e.VMID != 0:
		visible = seesGuest(e.VMID) && (auditor || own || e.Result == OK)
	default:
		visible = auditor
	}
	if !auditor && !own {
		if e.From, e.Task = "", ""; e.User != "" {
			e.User = Hidden
		}
		if e.Result == "" { // it can name another guest, such as the source of a clone
			e.Request = ""
		}
	}
	return e, visible
}

// belongsToGuest reports whether VM.Audit is enough to read a guest's part of a file.
func belongsToGuest(file string) bool {
	return matches(file, "nodes/*/*/*.conf firewall/*.fw replication.cfg "+sdn.ForwardPrefix+"*/*")
}

// mayRead reports whether a user with Sys.Audit can read a subject through the API.
func mayRead(user *access.Privileges, s Subject) bool {
	switch {
	case s.File == "ha/fence.cfg":
		return user.Has("/", "Sys.Console")
	case s.File == "storage.cfg":
		_, name, _ := strings.Cut(s.Section, ": ")
		return user.Has("/storage/"+name, "Datastore.Audit")
	case matches(s.File, "notifications.cfg priv/notifications.cfg"):
		return user.Has("/mapping/notifications", "Mapping.Audit")
	case strings.HasPrefix(s.File, sdn.Prefix):
		return user.Has("/sdn", "SDN.Audit")
	}
	return true
}
