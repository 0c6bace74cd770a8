package pveconf

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// cutSID splits the type off a resource ID. The kind is "" if there is no known type.
func cutSID(sid string) (kind model.GuestKind, rest string) {
	if rest, ok := strings.CutPrefix(sid, "vm:"); ok {
		return model.VM, rest
	}
	if rest, ok := strings.CutPrefix(sid, "ct:"); ok {
		return model.CT, rest
	}
	return "", sid
}

// ParseSID reads the name of an HA resource: "vm:100", "ct:100" or, as Proxmox VE allows, "100".
func ParseSID(sid string) (model.VMID, error) {
	_, number := cutSID(sid)
	id, err := model.ParseVMID(number)
	if err != nil {
		return 0, model.Invalidf("sid", "invalid HA resource ID %q; use vm:<guest ID> or ct:<guest ID>, such as vm:100",
			sid)
	}
	return id, nil
}

// SIDKind returns the kind that a resource ID names, or "" for a bare guest ID.
func SIDKind(sid string) model.GuestKind {
	kind, _ := cutSID(sid)
	return kind
}

// WrongKind is the remedy for a resource ID with the wrong type.
func WrongKind(id model.VMID, actual model.GuestKind) string {
	if actual == model.CT {
		return "guest " + id.String() + " is a container; use " + actual.SID(id)
	}
	return "guest " + id.String() + " is a VM; use " + actual.SID(id)
}

// MatchSID returns the index of the resource that sid names. A bare guest ID matches either kind. If there is no match,
// the error is model.ErrNotFound.
func MatchSID[T any](sid string, resources []T, sidOf func(T) string) (int, error) {
	id, err := ParseSID(sid)
	if err != nil {
		return -1, err
	}
	named, remedy := SIDKind(sid), ""
	for _, kind := range model.GuestKinds() {
		want := kind.SID(id)
		switch i := slices.IndexFunc(resources, func(r T) bool { return sidOf(r) == want }); {
		case i < 0:
		case named == "" || named == kind:
			return i, nil
		default:
			remedy = ": " + WrongKind(id, kind)
		}
	}
	return -1, model.Errorf(model.ErrNotFound, "no such resource '%s'%s", named.SID(id), remedy)
}
