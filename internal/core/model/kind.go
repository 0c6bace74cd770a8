package model

import (
	"fmt"
	"strings"
)

// GuestKind is a kind of guest. Its value is the directory below nodes/NODE that holds the configurations of such
// guests. The methods treat the zero value as VM.
type GuestKind string

// The kinds of guests. They share one range of IDs.
const (
	VM GuestKind = "qemu-server" // a QEMU virtual machine
	CT GuestKind = "lxc"         // an LXC container
)

// GuestKinds lists all kinds in the order in which an ID is looked up.
func GuestKinds() []GuestKind { return []GuestKind{VM, CT} }

func (k GuestKind) pick(vm, ct string) string {
	if k == CT {
		return ct
	}
	return vm
}

// Type is the kind's name in API paths and resource lists: "qemu" or "lxc".
func (k GuestKind) Type() string { return k.pick("qemu", "lxc") }

// Noun is the kind's name in messages: "VM" or "CT".
func (k GuestKind) Noun() string { return k.pick("VM", "CT") }

// Command is the command that manages such guests: "sauh vm" or "sauh ct".
func (k GuestKind) Command() string { return k.pick("sauh vm", "sauh ct") }

// SID is the name of a guest's HA resource: "vm:100" or "ct:100".
func (k GuestKind) SID(id VMID) string { return k.pick("vm:", "ct:") + id.String() }

// TaskType is the type of the task for an operation such as "start": "qmstart" or "vzstart".
func (k GuestKind) TaskType(operation string) string { return k.pick("qm", "vz") + operation }

// ConfigPath is the path of a guest's configuration, relative to the root of the configuration files.
func (k GuestKind) ConfigPath(node string, id VMID) string {
	return fmt.Sprintf("nodes/%s/%s/%d.conf", node, k.pick(string(VM), string(CT)), id)
}

// ConfigKey is the store key of a guest's configuration. The node in it owns the guest.
func (k GuestKind) ConfigKey(node string, id VMID) string {
	return ConfigPrefix + k.ConfigPath(node, id)
}

// KindOfKey returns the kind of guest whose configuration has the store key. It is VM for any other key.
func KindOfKey(key string) GuestKind {
	rest, _ := strings.CutPrefix(key, ConfigPrefix+"nodes/")
	if _, file, _ := strings.Cut(rest, "/"); strings.HasPrefix(file, string(CT)+"/") {
		return CT
	}
	return VM
}

// Kind returns the guest's kind.
func (g Guest) Kind() GuestKind {
	if g.Type == CT.Type() {
		return CT
	}
	return VM
}

// containerMark ends the VMIDRecord of a container.
const containerMark = " " + string(CT)

// VMIDRecord is the value under VMIDPrefix for a guest that node creates.
func (k GuestKind) VMIDRecord(node string) []byte { return []byte(node + k.pick("", containerMark)) }

// ReservesContainer reports whether a value under VMIDPrefix is that of a container.
func ReservesContainer(record []byte) bool { return strings.HasSuffix(string(record), containerMark) }
