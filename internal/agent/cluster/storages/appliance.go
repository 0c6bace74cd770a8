package storages

import (
	"context"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/ovf"
	"sauh.dev/sauh/internal/storage"
)

// applianceTimeout covers reading a descriptor and the header of each of its disks.
const applianceTimeout = 25 * time.Second

// ImportMetadata implements api.Appliances.
func (s *Service) ImportMetadata(ctx context.Context, volid string) (api.ImportMetadata, error) {
	name, _ := state.VolumeStorage(volid)
	d, err := s.Driver(name)
	if err != nil {
		return api.ImportMetadata{}, err
	}
	files, ok := d.(storage.FileStore)
	if !ok || !storage.IsImport(volid) || !storage.IsAppliance(volid) {
		return api.ImportMetadata{}, model.Invalidf("volume", "%s is not an appliance: use an OVA or OVF file on a "+
			"directory or NFS storage, such as STORAGE:import/appliance.ova", volid)
	}
	ctx, cancel := context.WithTimeout(ctx, applianceTimeout)
	defer cancel()
	path, err := files.FileToImport(ctx, volid)
	if err != nil {
		return api.ImportMetadata{}, err
	}
	m, err := storage.CallUnlessHung(ctx, &s.local.blocked, name+" ImportMetadata",
		func() (*ovf.Machine, error) { return storage.ReadAppliance(ctx, path) },
		func(cause error) error {
			return storage.Unreachablef("storage %s is not responding: read %s: %v", name, volid, cause)
		})
	if err != nil {
		return api.ImportMetadata{}, err
	}
	for _, disk := range m.Disks {
		if disk.File == "" || strings.HasSuffix(strings.ToLower(volid), ".ova") {
			continue
		}
		// A file beside a descriptor can be imported only if it is a volume itself.
		if _, err := files.FileToImport(ctx, name+":"+storage.Import+"/"+disk.File); err != nil {
			return api.ImportMetadata{}, model.Errorf(model.ErrInvalid, "%s refers to %s, which is not a volume: "+
				"end its name in .vmdk, .qcow2, .vdi, .vhd, .vhdx or .raw, also in the descriptor", volid, disk.File)
		}
	}
	return api.NewImportMetadata(volid, m), nil
}
