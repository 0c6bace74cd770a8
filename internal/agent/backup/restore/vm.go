package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// defaultStorage receives a disk that has no storage in the backup because it was a path on the node, as in Proxmox VE.
const defaultStorage = "local"

// vms restores virtual machines.
type vms struct{ *Service }

func (s vms) plan(ctx context.Context, j *job) error {
	if err := s.renewIdentity(j); err != nil {
		return err
	}
	if err := s.Creator.OverrideVM(ctx, j.conf, j.Params); err != nil {
		return err
	}
	for _, d := range j.saved.Disks {
		if err := planDisk(j, d); err != nil {
			return err
		}
	}
	for _, d := range j.manifest.Disks {
		if !slices.ContainsFunc(j.volumes, func(v volume) bool { return v.device == d.Device }) {
			j.warn("the backup's configuration does not use its image %q, which is not restored", d.Device)
		}
	}
	for _, d := range j.conf.Disks() {
		var err error
		switch {
		case slices.ContainsFunc(j.volumes, func(v volume) bool { return v.key == d.Key }):
		case d.CloudInit():
			err = planCloudInit(j, d)
		case d.CDROM:
			err = s.planMedium(ctx, j, d)
		case d.Volume != "none":
			err = omitDisk(j, d)
		}
		if err != nil {
			return err
		}
	}
	return s.Creator.PinHardware(ctx, j.conf, j.saved.Foreign)
}

// renewIdentity sets a new VM generation ID, which tells the guest that it was restored. With the option unique, it
// also sets new MAC addresses and a new SMBIOS UUID.
func (s vms) renewIdentity(j *job) error {
	set := map[string]string{}
	if j.conf.VMGenID() != "" {
		set["vmgenid"] = uuid.New().String()
	}
	for _, nic := range j.conf.Nets() {
		if j.Unique || nic.MAC == "" {
			set[nic.Key] = nic.Props.Set("macaddr", state.RandomMAC(s.Creator.Datacenter())).Print(pveconf.NetFormat())
		}
	}
	if text, ok := j.conf.Get("smbios1"); ok && j.Unique {
		others := slices.DeleteFunc(strings.Split(text, ","), func(p string) bool {
			return strings.HasPrefix(p, "uuid=")
		})
		set["smbios1"] = strings.Join(append([]string{"uuid=" + uuid.New().String()}, others...), ",")
	}
	for _, key := range state.SortedKeys(set) {
		if err := j.conf.Set(key, set[key]); err != nil {
			return err
		}
	}
	return nil
}

// planDisk adds the volume for a disk whose data is in the backup.
func planDisk(j *job, d vzdump.SavedDisk) error {
	image := slices.IndexFunc(j.manifest.Disks, func(image backup.Disk) bool { return image.Device == d.Device })
	disks := j.conf.Disks()
	line := slices.IndexFunc(disks, func(disk pveconf.Disk) bool { return disk.Key == d.Key })
	switch _, overridden := j.Params[d.Key]; {
	case image < 0:
		return model.Errorf(model.ErrInvalid, "archive does not contain data for drive %q", d.Key)
	case overridden:
		return model.Invalidf(d.Key, "option conflicts with option 'archive'; the backup has a disk there")
	case line < 0 || disks[line].CDROM:
		return model.Errorf(model.ErrInvalid, "the backup has data for %q, which is not a disk in its configuration",
			d.Key)
	case slices.ContainsFunc(j.volumes, func(v volume) bool { return v.key == d.Key || v.device == d.Device }):
		return model.Errorf(model.ErrInvalid, "the backup's configuration maps %q twice", d.Key)
	}
	v := volume{
		key: d.Key, device: d.Device, size: j.manifest.Disks[image].Size,
		storage: cmp.Or(j.Storage, d.Storage, defaultStorage),
	}
	drv, err := j.driver(d.Key, v.storage)
	if err != nil {
		return err
	}
	if err := qemu.CheckStorage(d.Key, v.storage, drv); err != nil {
		return err
	}
	switch format := storage.Format(cmp.Or(d.Format, "raw")); {
	case d.Key == "tpmstate0": // swtpm shrinks its file, but a block volume cannot grow
		v.format, v.size = storage.Raw, max(v.size, qemu.TPMStateSize)
	case format == storage.Raw || format == storage.QCOW2:
		v.format = storage.FormatOn(drv, format)
	}
	j.volumes = append(j.volumes, v)
	return nil
}

// planCloudInit points the cloud-init drive at a volume of the new guest. The guest's next start creates and fills that
// volume.
func planCloudInit(j *job, d pveconf.Disk) error {
	if j.bootTest {
		return nil // isolate removes the drive
	}
	name, _ := state.VolumeStorage(d.Volume)
	name = cmp.Or(j.Storage, name)
	drv, err := j.driver(d.Key, name)
	if err != nil {
		return err
	}
	id := fmt.Sprintf("%s:vm-%s-cloudinit", name, j.VMID)
	if _, block := drv.(storage.Formatter); !block {
		id = fmt.Sprintf("%s:%s/vm-%[2]s-cloudinit.%s", name, j.VMID, storage.FormatOf(d.Volume, storage.Raw))
	}
	props := d.Props.Without("format", "import-from").Set("file", id).Set("media", "cdrom")
	return j.conf.Set(d.Key, props.Print(pveconf.DiskFormat()))
}

// planMedium ejects a CD image that does not exist on this node, because the guest could not start with it.
func (s vms) planMedium(ctx context.Context, j *job, d pveconf.Disk) error {
	if j.bootTest || !storage.IsMedia(d.Volume) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	if _, err := j.storages.Lookup(ctx, d.Volume); !errors.Is(err, storage.ErrNotFound) {
		return nil // an unavailable storage may come back
	}
	j.warn("%s: %s does not exist on node %s, so the drive is empty", d.Key, d.Volume, s.Node)
	return j.conf.Set(d.Key, d.Props.Without("format", "size").Set("file", "none").Print(pveconf.DiskFormat()))
}

// omitDisk removes a disk whose data is not in the backup: its volume belongs to the original guest. As in Proxmox VE,
// the line is kept in the description.
func omitDisk(j *job, d pveconf.Disk) error {
	value, _ := j.conf.Get(d.Key)
	j.note("%s (%s) is not in the backup and is not restored", d.Key, d.Volume)
	// the description may already be at its size limit
	_ = j.conf.Set("description", strings.TrimSpace(j.conf.Description()+"\n"+d.Key+": "+value))
	return removeDevice(j.conf, d.Key)
}

// removeDevice deletes a key, also from the boot order.
func removeDevice(conf *pveconf.Guest, key string) error {
	conf.Delete(key)
	order := conf.BootOrder()
	if !slices.Contains(order, key) {
		return nil
	}
	if order = slices.DeleteFunc(order, func(device string) bool { return device == key }); len(order) == 0 {
		return conf.Set("boot", pveconf.NoBoot)
	}
	return conf.Set("boot", "order="+strings.Join(order, ";"))
}

func (s vms) fill(ctx context.Context, j *job, _ guest.Logf) error {
	return s.Engine.Restore(ctx, j.location, j.name, j.images())
}
