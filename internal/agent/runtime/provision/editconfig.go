package provision

import (
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func isDiskKey(key string) bool {
	family, _, indexed := pveconf.SplitIndex(key)
	return key == "efidisk0" || key == "tpmstate0" ||
		indexed && slices.Contains([]string{"virtio", "scsi", "sata", "ide"}, family)
}

func diskAt(conf *pveconf.Guest, key string) (pveconf.Disk, bool) {
	for _, d := range conf.Disks() {
		if d.Key == key {
			return d, true
		}
	}
	return pveconf.Disk{}, false
}

// attach removes the volume of disk key from the unused disks. It fails if the volume is already attached as another
// disk.
func attach(conf *pveconf.Guest, key string) error {
	disk, ok := diskAt(conf, key)
	if !ok || disk.Volume == "none" {
		return nil
	}
	for _, d := range conf.Disks() {
		if d.Key != key && d.Volume == disk.Volume {
			return model.Invalidf(key, "%s is already attached to the guest as %s; a volume can be attached only once",
				disk.Volume, d.Key)
		}
	}
	for _, d := range UnusedDisks(conf) {
		if d.Volume == disk.Volume {
			conf.Delete(d.Key)
		}
	}
	return nil
}

// addMAC adds a random MAC address with the cluster's prefix to a NIC that has none.
func addMAC(d pveconf.Datacenter, key, value string) (string, error) {
	n, err := pveconf.ParseNet(key, value)
	if err != nil || n.MAC != "" {
		return value, err
	}
	return n.Props.Set("macaddr", state.RandomMAC(d)).Print(pveconf.NetFormat()), nil
}
