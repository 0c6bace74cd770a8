package model

import "fmt"

// GuestKind is a kind of guest. Its value is the directory below nodes/NODE that holds the configurations of such guests.
type GuestKind string

// VM is a QEMU virtual machine.
const VM GuestKind = "qemu-server"

// ConfigPath is the path of a guest's configuration, relative to the root of the configuration files.
func (k GuestKind) ConfigPath(node string, id VMID) string {
	return fmt.Sprintf("nodes/%s/%s/%d.conf", node, k, id)
}

// ConfigKey is the store key of a guest's configuration. The node in it owns the guest.
func (k GuestKind) ConfigKey(node string, id VMID) string {
	return ConfigPrefix + k.ConfigPath(node, id)
}
