package provision

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/rootfs"
)

// AdaptContainer changes the settings from a backup with which no container can start, and reports them.
func AdaptContainer(conf *pveconf.Guest) ([]pveconf.Loss, error) {
	losses := pveconf.IgnoredGuestSettings(conf)
	if c := conf.Container(); c.OSType != "" && checkSystem(c, "ostype") != nil {
		losses = append(losses, pveconf.Loss{
			What: "ostype: " + c.OSType,
			Why:  "Sauh cannot configure this system, so it is unmanaged and keeps its own network settings",
		})
		if err := conf.Set("ostype", rootfs.Unmanaged); err != nil {
			return nil, err
		}
	}
	return losses, dropUnsupported(conf)
}

// OverrideContainer sets options of a restored container as its creation would. It returns the sizes, in bytes, of the
// new volumes that those options request, by key.
func (c *Creator) OverrideContainer(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, params map[string]string,
) (map[string]int64, error) {
	set := maps.Clone(params)
	volumes, err := c.planContainerKeys(ctx, id, pveconf.NewGuest(model.CT), set)
	if err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	for _, v := range volumes {
		sizes[v.key] = v.alloc.Size
	}
	for _, key := range slices.Sorted(maps.Keys(set)) {
		switch family, _, _ := pveconf.SplitIndex(key); {
		case key == "lock" || family == "unused":
			return nil, model.Invalidf(key, "this option cannot be set by a restore; set it afterwards")
		case pveconf.KeysOf(model.CT).IsNone(key, set[key]):
			conf.Delete(key)
		default:
			if err := conf.Set(key, set[key]); err != nil {
				return nil, err
			}
		}
	}
	return sizes, refuseValues(ctx, (&newGuest{Config: conf, volumes: volumes}).withVolumes(), set)
}
