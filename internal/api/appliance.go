package api

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/ovf"
	"sauh.dev/sauh/internal/storage"
)

// Appliances reads the OVA and OVF files on the storages of this node.
type Appliances interface {
	// ImportMetadata describes the guest that a volume of content type import contains. It changes nothing.
	// Errors are model.ErrInvalid, ErrNotFound and ErrUnavailable.
	ImportMetadata(ctx context.Context, volid string) (ImportMetadata, error)
}

// ImportMetadata has the parameters for creating a guest from an appliance.
type ImportMetadata struct {
	Type   string `json:"type"`   // "vm"
	Source string `json:"source"` // the volume's name without its storage
	// CreateArgs are parameters of the create request. cores and memory are numbers, the others strings.
	CreateArgs map[string]any        `json:"create-args"`
	Disks      map[string]ImportDisk `json:"disks"`
	// EmptyDisks has the sizes in bytes of disks without an image. Proxmox VE omits them, and its clients expect a
	// volume for each of Disks.
	EmptyDisks map[string]int64     `json:"empty-disks,omitempty"`
	Net        map[string]ImportNIC `json:"net"`
	Warnings   []ovf.Warning        `json:"warnings"`
}

// ImportDisk is the image of a disk. The zero value stands for a new efidisk0, which Proxmox VE writes as 1.
type ImportDisk struct {
	VolID string `json:"volid"` // a value for import-from
	Size  int64  `json:"size"`  // bytes
}

// plainImportDisk is an ImportDisk without its JSON methods.
type plainImportDisk ImportDisk

// MarshalJSON implements json.Marshaler.
func (d ImportDisk) MarshalJSON() ([]byte, error) {
	if d.VolID == "" {
		return []byte("1"), nil
	}
	return json.Marshal(plainImportDisk(d))
}

// UnmarshalJSON implements json.Unmarshaler.
func (d *ImportDisk) UnmarshalJSON(data []byte) error {
	if *d = (ImportDisk{}); string(data) == "1" {
		return nil
	}
	return json.Unmarshal(data, (*plainImportDisk)(d))
}

// ImportNIC is a NIC of an appliance.
type ImportNIC struct {
	Model   string `json:"model"`
	Network string `json:"network,omitempty"` // the appliance's name for its network
}

// NewImportMetadata describes the machine of an appliance, which is a volume ID or an absolute path.
func NewImportMetadata(appliance string, m *ovf.Machine) ImportMetadata {
	meta := ImportMetadata{
		Type: "vm", Source: appliance, CreateArgs: map[string]any{}, Warnings: append([]ovf.Warning{}, m.Warnings...),
		Disks: map[string]ImportDisk{}, EmptyDisks: map[string]int64{}, Net: map[string]ImportNIC{},
	}
	if storage.IsImport(appliance) {
		_, meta.Source, _ = strings.Cut(appliance, ":")
	}
	for key, value := range m.Settings {
		meta.CreateArgs[key] = value
		if key == "cores" || key == "memory" {
			meta.CreateArgs[key] = json.Number(value)
		}
	}
	for _, disk := range m.Disks {
		if disk.File == "" {
			meta.EmptyDisks[disk.Key] = disk.Size
			continue
		}
		meta.Disks[disk.Key] = ImportDisk{VolID: storage.ApplianceDisk(appliance, disk.File), Size: disk.Size}
	}
	if m.UEFI() {
		meta.Disks["efidisk0"] = ImportDisk{}
	}
	for n, nic := range m.NICs {
		meta.Net["net"+strconv.Itoa(n)] = ImportNIC(nic)
	}
	return meta
}
