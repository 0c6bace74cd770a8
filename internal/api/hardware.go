package api

import "context"

// Hardware lists what a node can offer to its guests.
type Hardware interface {
	// CPUModels are the values of a guest's cputype that can run on this node.
	CPUModels(ctx context.Context) ([]CPUModel, error)
	// CPUFlags are the flags that are compared between nodes. If accel is not "", only nodes with that accelerator
	// count as supporting a flag.
	CPUFlags(ctx context.Context, accel string) ([]CPUFlag, error)
	// MachineTypes are the versioned machine types of the installed QEMU, newest first.
	MachineTypes(ctx context.Context) ([]MachineType, error)
	PCIDevices(ctx context.Context) ([]PCIDevice, error)
	USBDevices(ctx context.Context) ([]USBDevice, error)
}

// CPUModel is a virtual CPU model.
type CPUModel struct {
	Name   string `json:"name"`
	Vendor string `json:"vendor"` // "GenuineIntel", "AuthenticAMD", or "default" for a model of no vendor
	Custom int    `json:"custom"` // always 0: there are no user-defined models
}

// CPUFlag is a feature that can be added to or removed from a CPU model.
type CPUFlag struct {
	Name        string `json:"name"`
	Description string `json:"description,omitempty"`
	// SupportedOn are the nodes that can offer it; nil if nodes do not report that.
	SupportedOn []string `json:"supported-on,omitzero"`
}

// MachineType is a versioned QEMU machine type.
type MachineType struct {
	ID      string `json:"id"`      // "pc-q35-10.0"
	Type    string `json:"type"`    // "q35" or "i440fx"
	Version string `json:"version"` // "10.0"
}

// PCIDevice is a PCI function of a node. Numbers are hexadecimal with the prefix "0x".
type PCIDevice struct {
	ID              string `json:"id"` // "0000:00:1f.2"
	Class           string `json:"class"`
	Vendor          string `json:"vendor"`
	Device          string `json:"device"`
	IOMMUGroup      int    `json:"iommugroup"` // -1 without one
	VendorName      string `json:"vendor_name,omitempty"`
	DeviceName      string `json:"device_name,omitempty"`
	SubsystemVendor string `json:"subsystem_vendor,omitempty"`
	SubsystemDevice string `json:"subsystem_device,omitempty"`
	Mediated        int    `json:"mdev,omitempty"` // 1 if it offers mediated devices
}

// USBDevice is a USB device or hub of a node.
type USBDevice struct {
	Bus          int    `json:"busnum"`
	Number       int    `json:"devnum"`
	Port         int    `json:"port"`  // on its hub, counted from 0
	Level        int    `json:"level"` // 0 for a root hub
	Path         string `json:"usbpath,omitempty"`
	Class        int    `json:"class"`
	VendorID     string `json:"vendid"`
	ProductID    string `json:"prodid"`
	Speed        string `json:"speed"` // Mbit/s
	Manufacturer string `json:"manufacturer,omitempty"`
	Product      string `json:"product,omitempty"`
	Serial       string `json:"serial,omitempty"`
}
