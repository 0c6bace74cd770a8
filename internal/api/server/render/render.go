package render

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// IsOn parses a boolean in storage.cfg, where a key without a value is true.
func IsOn(value string) bool {
	return !slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(value))
}

// StorageDisabled reports whether the storage is disabled on all nodes.
func StorageDisabled(si api.StorageInfo) bool {
	value, ok := si.Keys["disable"]
	return ok && IsOn(value)
}

// StorageEnabledOn reports whether the storage is configured for the node, whether or not it is available there.
func StorageEnabledOn(si api.StorageInfo, node string) bool {
	nodes := pveconf.SplitList(si.Keys["nodes"])
	return !StorageDisabled(si) && !si.Witness && (len(nodes) == 0 || slices.Contains(nodes, node))
}

// VisibleGuests returns the guests that the user may see.
func VisibleGuests(c *rest.Call, guests []model.Guest) []model.Guest {
	return slices.DeleteFunc(slices.Clone(guests), func(g model.Guest) bool {
		return !c.Caller.Has("/vms/"+g.VMID.String(), "VM.Audit")
	})
}

// VisibleStorages returns the storages that the user may see or use.
func VisibleStorages(c *rest.Call, list []api.StorageInfo) []api.StorageInfo {
	return slices.DeleteFunc(slices.Clone(list), func(si api.StorageInfo) bool {
		return c.Caller.NeedAny("/storage/"+si.Storage, "Datastore.Audit", "Datastore.AllocateSpace") != nil
	})
}

// GuestName returns the guest's name or, as in Proxmox VE, "VM 100" or "CT100" if it has none.
func GuestName(g model.Guest) string {
	if g.Kind() == model.CT {
		return cmp.Or(g.Name, "CT"+g.VMID.String())
	}
	return cmp.Or(g.Name, "VM "+g.VMID.String())
}

// CPUShare returns the fraction of a guest's vCPUs in use, rounded to four decimals. It can slightly exceed 1.
func CPUShare(used float64, vcpus int) float64 {
	return math.Round(used/float64(max(vcpus, 1))*1e4) / 1e4
}

// Fingerprint formats a digest as colon-separated hexadecimal bytes.
func Fingerprint(sum []byte) string { return strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":") }

// RepoID is the commit in the form of Proxmox VE's repoid: hexadecimal, short.
func RepoID(commit string) string {
	id := strings.TrimSuffix(strings.TrimLeft(commit, " "), "-dirty")
	if len(id) > 16 {
		id = id[:16]
	}
	if id == "" || strings.Trim(id, "0123456789abcdef") != "" {
		return "00000000"
	}
	return id
}

// HANodeState returns a node's state in the terms of Proxmox VE's HA manager.
func HANodeState(n api.HANodeStatus) string {
	switch {
	case n.State == "online" && n.Mode == "maintenance":
		return "maintenance"
	case n.State == "online":
		return "online"
	case n.State == "fenced":
		return "fence"
	case n.State == "left":
		return "gone"
	}
	return "unknown"
}

// HAGuestState returns the state that the HA manager has for a guest, or the requested state until it has one.
func HAGuestState(g model.Guest) string {
	if g.HAStatus == "starting" { // Proxmox VE does not tell the two apart
		return "started"
	}
	return cmp.Or(g.HAStatus, g.HA)
}
