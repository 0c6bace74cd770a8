package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/ovf"
)

// appliancesRole has one appliance, as nas:import/router.ova and as nas:import/router.ovf.
type appliancesRole struct{ f *Fake }

func (r appliancesRole) ImportMetadata(_ context.Context, volid string) (api.ImportMetadata, error) {
	if err := r.f.fail("Appliances.ImportMetadata"); err != nil {
		return api.ImportMetadata{}, err
	}
	if volid != "nas:import/router.ova" && volid != "nas:import/router.ovf" {
		return api.ImportMetadata{}, model.Errorf(model.ErrNotFound, "volume '%s' does not exist", volid)
	}
	m := &ovf.Machine{
		Settings: map[string]string{
			"name": "router", "cores": "2", "memory": "1048576", "ostype": "l26", "bios": "ovmf", "boot": "order=sata0;sata1",
		},
		Disks: []ovf.Disk{
			{Key: "sata0", File: "router-disk1.vmdk", Size: 8 << 30},
			{Key: "sata1", File: "router disk2.vmdk", Size: 1 << 30},
			{Key: "sata2", Size: 512 << 20},
		},
		NICs: []ovf.NIC{{Model: "vmxnet3", Network: "WAN"}, {Model: "e1000"}},
	}
	m.Warn(ovf.WarnEFIStateLost, "bios", "ovmf")
	return api.NewImportMetadata(volid, m), nil
}
