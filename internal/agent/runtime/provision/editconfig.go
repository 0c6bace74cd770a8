package provision

import (
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func isDiskKey(key string) bool {
	family, _, indexed := pveconf.SplitIndex(key)
	return key == "efidisk0" || key == "tpmstate0" || indexed && slices.Contains([]string{"virtio", "scsi", "sata", "ide"}, family)
}

func diskAt(conf *pveconf.Guest, key string) (pveconf.Disk, bool) {
	for _, d := range conf.Disks() {
		if d.Key == key {
			return d, true
		}
	}
	return pveconf.Disk{}, false
}

// attach refuses a volume that the guest has as another disk already, and takes one that it has now from those that are unused.
func attach(conf *pveconf.Guest, key string) error {
	disk, ok := diskAt(conf, key)
	if !ok || disk.Volume == "none" {
		return nil
	}
	for _, d := range conf.Disks() {
		if d.Key != key && d.Volume == disk.Volume {
			return model.Invalidf(key, "%s is already attached to the guest as %s; a volume can be attached only once", disk.Volume, d.Key)
		}
	}
	for _, d := range UnusedDisks(conf) {
		if d.Volume == disk.Volume {
			conf.Delete(d.Key)
		}
	}
	return nil
}

// addMAC gives a network card without an address one with the cluster's prefix.
func addMAC(d pveconf.Datacenter, key, value string) (string, error) {
	n, err := pveconf.ParseNet(key, value)
	if err != nil || n.MAC != "" {
		return value, err
	}
	return n.Props.Set("macaddr", state.RandomMAC(d)).Print(pveconf.NetFormat()), nil
}
