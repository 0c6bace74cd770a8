package api

import "sauh.dev/sauh/internal/core/model"

// GuestReferences finds the settings of the cluster that refer to a guest.
type GuestReferences interface {
	// References also returns what it has found if a configuration file is invalid.
	References(id model.VMID) ([]GuestReference, error)
}

// ReferenceType is the kind of a [GuestReference].
type ReferenceType string

// The types of references. The trailing comments say what GuestReference.ID holds.
const (
	RefPool         ReferenceType = "pool"             // the pool
	RefPermissions  ReferenceType = "permissions"      // none
	RefForward      ReferenceType = "forward"          // such as "tcp/22100"
	RefBackupJob    ReferenceType = "backup-job"       // the job that lists the guest
	RefExclusion    ReferenceType = "backup-exclusion" // the job that excludes it
	RefReplication  ReferenceType = "replication"      // the job
	RefHA           ReferenceType = "ha"               // none
	RefHARule       ReferenceType = "ha-rule"          // the rule
	RefHADependents ReferenceType = "ha-dependents"    // none
)

// GuestReference is a setting outside a guest's configuration that is removed with the guest.
type GuestReference struct {
	Type ReferenceType `json:"type"`
	ID   string        `json:"id,omitempty"`
	// Sole means that the backup job or HA rule has no effect without the guest, and is therefore deleted with it.
	Sole bool `json:"sole,omitempty"`
}

// NeedsPurge reports whether destroying the guest removes the reference only with [DestroyRequest.Purge].
func (r GuestReference) NeedsPurge() bool {
	return r.Type != RefPool && r.Type != RefPermissions && r.Type != RefForward
}

// String describes the reference in a sentence about its guest.
func (r GuestReference) String() string {
	switch {
	case r.Type == RefBackupJob && r.Sole:
		return "backup job " + r.ID + " (which has no other guest)"
	case r.Type == RefHARule && r.Sole:
		return "HA rule " + r.ID + " (which has no effect without it)"
	}
	words, known := map[ReferenceType]string{
		RefPool: "its membership in pool ", RefPermissions: "its permissions", RefForward: "the port forward ",
		RefBackupJob: "its membership in backup job ", RefExclusion: "its exclusion from backup job ",
		RefReplication: "replication job ", RefHA: "its HA resource", RefHARule: "its membership in HA rule ",
		RefHADependents: "the dependency of other HA resources on it",
	}[r.Type]
	if !known {
		words = string(r.Type) + " "
	}
	return words + r.ID
}
