package diskadmin

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkRecoverable refuses a configuration change after which HA could not recover the guest.
func (g *Service) checkRecoverable(id model.VMID, change func(*pveconf.Guest) error) error {
	f, err := g.Files.Readable(id)
	if err != nil {
		return err
	}
	next := f.Config.Clone()
	if err := change(next); err != nil {
		return err
	}
	return g.Recoverable.CheckGuest(id, f.Config, next)
}

func (g *Service) checkMoveRecoverable(id model.VMID, r api.MoveDiskRequest) error {
	err := g.checkRecoverable(id, func(conf *pveconf.Guest) error {
		for _, d := range conf.Disks() {
			if value, _ := conf.Get(d.Key); d.Key == r.Disk && r.Storage != "" {
				return conf.Set(d.Key,
					strings.Replace(value, d.Volume, fmt.Sprintf("%s:vm-%s-moved", r.Storage, id), 1))
			}
		}
		return nil // an unused volume may be anywhere
	})
	if recoverable.IsRefusal(err) {
		return model.Invalidf("storage", "%v", err)
	}
	return err
}
