package model

import (
	"encoding/json"
	"strings"
	"time"
)

// FormerPrefix + vmid + "/" + UID holds the record of a destroyed guest that may have backups.
const FormerPrefix = "former/"

// FormerKey is the store key of a destroyed guest's record.
func FormerKey(id VMID, uid string) string { return FormerPrefix + id.String() + "/" + uid }

// Identity distinguishes a guest from others that have had its ID. It is part of the value under [VMIDPrefix], so it is
// deleted with the guest even by a release that predates identities.
type Identity struct {
	// UID is random. It is "" for a guest of an earlier release until its first backup.
	UID string `json:"uid"`
	// Assigned is when the guest got the identity, in Unix seconds.
	Assigned int64 `json:"assigned"`
	// Older means that the guest already existed before Assigned, because an earlier release created it.
	Older bool `json:"older,omitempty"`
	// Since is set only with Older. It is a time after which no other guest had this ID, or 0 if unknown.
	Since int64 `json:"since,omitempty"`
	// BackedUp means that backups with this UID may exist.
	BackedUp bool `json:"backed_up,omitempty"`
}

// Covers reports whether no other guest of this cluster had the ID at t, so that a backup from then without a UID
// belongs to this guest.
func (i Identity) Covers(t time.Time) bool {
	return i.Since != 0 && i.Since <= t.Unix() && t.Unix() <= i.Assigned
}

// IdentifiedRecord is [GuestKind.VMIDRecord] with an identity.
func (k GuestKind) IdentifiedRecord(node string, i Identity) []byte {
	if i.UID == "" {
		return k.VMIDRecord(node)
	}
	text, _ := json.Marshal(i) // it has no field that can fail to encode
	return k.VMIDRecord(node + " " + string(text))
}

// IdentityOfRecord returns the identity in a value under [VMIDPrefix], or the zero value if it has none.
func IdentityOfRecord(record []byte) (i Identity) {
	if words := strings.Fields(string(record)); len(words) < 2 || json.Unmarshal([]byte(words[1]), &i) != nil {
		return Identity{}
	}
	return i
}
