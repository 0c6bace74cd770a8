package ha

import (
	"sauh.dev/sauh/internal/core/model"
)

// KindContainer is the Kind of a container's resource. That of a VM is "".
const KindContainer = "ct"

// KindOf returns the Kind of a guest's resource.
func KindOf(kind model.GuestKind) string {
	if kind == model.CT {
		return KindContainer
	}
	return ""
}

// GuestKind is the inverse of [KindOf].
func GuestKind(kind string) model.GuestKind {
	if kind == KindContainer {
		return model.CT
	}
	return model.VM
}
