package disks

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Supports checks whether the disks in conf allow "snapshot", "clone" (linked) or "copy". If they do not, the error is
// model.ErrInvalid and gives the reason. conf is the guest's configuration or that of one of its snapshots.
func (s *Service) Supports(ctx context.Context, id model.VMID, conf *pveconf.Guest, feature string) error {
	if err := checkOnlyVolumes(id, conf); err != nil {
		return err
	}
	switch {
	case feature == "snapshot" && conf.Template():
		return model.Errorf(model.ErrInvalid, "guest %s is a template and cannot have snapshots", id)
	case feature == "snapshot":
		_, err := s.snapshotMakers(ctx, conf)
		return err
	case feature == "clone" && !conf.Template():
		return model.Errorf(model.ErrInvalid, "guest %s is not a template, and linked clones require one", id)
	}
	var all []cloneDiskPlan
	for _, d := range disksOf(conf) {
		all = append(all, cloneDiskPlan{d, feature == "clone" && storage.IsBase(d.volume) && d.key != tpmState})
	}
	return s.checkCopyable(all, "")
}
