package api

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// keyPrivileges are what it takes to change a key of a guest's configuration. What is not here is root's: it reaches the node itself.
func keyPrivileges() map[string]string {
	out := map[string]string{}
	for privilege, keys := range map[string]string{
		"VM.Config.CPU":       "cores cpu cpulimit cpuunits numa smp sockets vcpus",
		"VM.Config.Memory":    "allow-ksm balloon memory shares",
		"VM.Config.HWType":    "acpi audio hotplug kvm machine scsihw smbios tablet vga vmgenid watchdog",
		"VM.Config.Options":   "agent autostart bios description keyboard localtime migrate_downtime migrate_speed name onboot ostype protection reboot startdate startup tags tdf template",
		"VM.Config.Disk":      "boot bootdisk cdrom efidisk ide sata scsi tpmstate unused virtio",
		"VM.Config.Network":   "net",
		"VM.Config.Cloudinit": "cicustom cipassword citype ciupgrade ciuser ipconfig nameserver searchdomain sshkeys",
		"VM.PowerMgmt":        "freeze",
	} {
		for _, k := range strings.Fields(keys) {
			out[k] = privilege
		}
	}
	return out
}

// mayConfigure says whether the asker may set these keys of a guest that is there, besides what the route needs. It is stricter than Proxmox VE where that would take
// a look into storages.
func (c *call) mayConfigure() error { return c.maySet("") }

// mayCreate is the same for a guest that does not exist yet. Who puts it into a pool may set what he may set of the pool's guests.
func (c *call) mayCreate() error {
	if err := c.mayFill(); err != nil {
		return err
	}
	if c.args.bool("start") {
		if err := c.needOnGuest(c.args["pool"], "VM.PowerMgmt"); err != nil {
			return err
		}
	}
	return c.maySet(c.args["pool"])
}

// mayRollBack: the guest's older state is one thing, to switch it on another.
func (c *call) mayRollBack() error {
	if !c.args.bool("start") {
		return nil
	}
	return c.who.Need(guestPath(c), "VM.PowerMgmt")
}

// mayFill: a pool's users get rights on what is put into it, and who looks after it finds the guest there.
func (c *call) mayFill() error {
	if !c.args.has("pool") {
		return nil
	}
	return c.who.NeedAny("/pool/"+c.args["pool"], "VM.Allocate", "Pool.Allocate")
}

// maySet says whether the asker may set the keys that are given. pool is the one that a new guest gets into.
func (c *call) maySet(pool string) error {
	if c.who.ID() == access.Root {
		return nil
	}
	id, known := c.args.vmid(), keyPrivileges()
	owner := id
	if pool != "" && !c.who.Has(guestPath(c), "VM.Allocate") {
		owner = 0 // what an earlier guest of that number has left is none of the asker's
	}
	changed := map[string]string{}
	for k, v := range c.args {
		if pveconf.Settable(k) {
			changed[k] = v
		}
	}
	for _, list := range []string{"delete", "revert", "idlist"} {
		for _, k := range pveconf.SplitList(c.args[list]) {
			if _, set := changed[k]; !set {
				changed[k] = ""
			}
		}
	}
	for k, v := range changed {
		base, _, _ := pveconf.SplitIndex(k)
		privilege := known[base]
		switch {
		case base == "serial" && (v == "socket" || v == ""):
			privilege = "VM.Config.HWType"
		case privilege == "":
			return rootOnly(k)
		case isCDROM(k, v):
			privilege = "VM.Config.CDROM"
		}
		if err := c.needOnGuest(pool, privilege); err != nil {
			return err
		}
		if base == "startup" { // the node's other guests wait for this one
			if err := c.who.Need("/", "Sys.Modify"); err != nil {
				return err
			}
		}
		if err := c.mayUse(owner, base, v); err != nil {
			return err
		}
	}
	return nil
}

// needOnGuest asks for a privilege on the guest, or for a new one on the pool that it gets into, if that is not "".
func (c *call) needOnGuest(pool, privilege string) error {
	if pool != "" && c.who.Has("/pool/"+pool, privilege) {
		return nil
	}
	return c.who.Need(guestPath(c), privilege)
}

func rootOnly(key string) error {
	return model.Errorf(model.ErrForbidden, "Permission check failed (only root can set '%s' config)", key)
}

// isCDROM reports whether a key's value is a drive for CDs.
func isCDROM(key, value string) bool {
	switch base, _, _ := pveconf.SplitIndex(key); base {
	case "cdrom", "ide", "sata", "scsi", "virtio":
		if base == "cdrom" && strings.Contains(value, ":iso/") && !strings.Contains(value, ",media=") {
			return true
		}
		return strings.Contains(","+value+",", ",media=cdrom,") || value == "none"
	}
	return false
}

// mayReplace: a CD in a disk's place takes the disk away, which is more than to change CDs.
func (s *server) mayReplace(ctx context.Context, c *call, set map[string]string) error {
	if c.who.ID() == access.Root || c.who.Has(guestPath(c), "VM.Config.Disk") {
		return nil
	}
	for k, v := range set {
		if !isCDROM(k, v) {
			continue
		}
		old, err := s.b.Guests.Config(ctx, c.args.vmid())
		if err != nil {
			return err
		}
		key := pveconf.Canonical(k)
		there := []string{old.Values[key]}
		for _, r := range old.Rows {
			if r.Key == key {
				there = append(there, r.Value, r.Pending)
			}
		}
		if slices.ContainsFunc(there, func(v string) bool { return v != "" && !isCDROM(key, v) }) {
			return c.who.Need(guestPath(c), "VM.Config.Disk")
		}
	}
	return nil
}

// mayMakeClone is what can be said of a clone without a look at the guest; the rest is mayClone's.
func (c *call) mayMakeClone() error {
	if err := c.mayFill(); err != nil || c.args["storage"] == "" {
		return err
	}
	return c.mayUseStorage()
}

// mayClone: the clone has the original's cards, on the same bridges, and its disks where those of the original are, unless a storage is named.
func (s *server) mayClone(ctx context.Context, c *call, id model.VMID) error {
	if c.who.ID() == access.Root {
		return nil
	}
	var values map[string]string
	cfg, err := s.b.Guests.Config(ctx, id)
	if values = cfg.Values; c.args["snapname"] != "" {
		values, err = s.b.Snapshots.SnapshotConfig(ctx, id, c.args["snapname"])
	}
	if err != nil {
		return err
	}
	for k, v := range values {
		base, _, _ := pveconf.SplitIndex(k)
		err := error(nil)
		switch base {
		case "net":
			err = c.mayConnect(v)
		case "efidisk", "ide", "sata", "scsi", "tpmstate", "virtio":
			err = c.mayTakeSpace(k, v)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// mayTakeSpace is for a disk that grows, and for one that a clone gets on the same storage.
func (c *call) mayTakeSpace(key, value string) error {
	on, name, ok := strings.Cut(value, ":")
	if !ok || c.args["storage"] != "" || isCDROM(key, value) && !strings.Contains(name, "cloudinit") {
		return nil
	}
	return c.who.Need("/storage/"+on, "Datastore.AllocateSpace")
}

// mayUse looks at what a value refers to outside of the guest: volumes, snippets and bridges.
func (c *call) mayUse(id model.VMID, base, value string) error {
	switch base {
	case "net":
		return c.mayConnect(value)
	case "cicustom":
		return c.mayTell(value)
	case "efidisk", "ide", "sata", "scsi", "tpmstate", "unused", "virtio", "cdrom":
		for part := range strings.SplitSeq(value, ",") {
			key, volume, named := strings.Cut(part, "=")
			switch {
			case !named: // the volume, wherever it stands
				volume = part
			case key != "file" && key != "volume" && key != "import-from":
				continue
			}
			if err := c.mayVolume(id, volume); err != nil {
				return err
			}
		}
	}
	return nil
}

// mayTell asks for the storages of the snippets that cicustom names: the guest reads them.
func (c *call) mayTell(value string) error {
	if value == "" {
		return nil
	}
	custom, err := pveconf.ParseCICustom(value)
	if err != nil {
		return err
	}
	for _, volume := range []string{custom.Meta, custom.Network, custom.User, custom.Vendor} {
		if on, _, _ := strings.Cut(volume, ":"); on != "" {
			if err := c.who.NeedAny("/storage/"+on, "Datastore.AllocateSpace", "Datastore.Audit"); err != nil {
				return err
			}
		}
	}
	return nil
}

// localBridges is above the bridges that guests can be on.
const localBridges = "/sdn/zones/localnetwork"

// mayConnect asks for the VLANs that a card is in, or else for the whole bridge: without a tag of its own a card is in the network that has none. A card without a bridge gets the node's usual one, whose name only the node knows.
func (c *call) mayConnect(card string) error {
	if card == "" {
		return nil
	}
	net, err := pveconf.ParseNet("net0", card)
	if err != nil {
		return err
	}
	bridge := strings.TrimSuffix(localBridges+"/"+net.Bridge, "/")
	if net.Bridge == "" || net.Tag == 0 {
		return c.who.Need(bridge, "SDN.Use")
	}
	for _, r := range append(net.Trunks, pveconf.Range{First: net.Tag, Last: net.Tag}) { // trunks have each VLAN once, however often it was written
		for id := r.First; id <= min(r.Last, maxVLAN); id++ {
			if err := c.who.Need(bridge+"/"+strconv.Itoa(id), "SDN.Use"); err != nil {
				return err
			}
		}
	}
	return nil
}

// maxVLAN is the last that there can be.
const maxVLAN = 4094

var (
	newVolume = regexp.MustCompile(`^([0-9.]+|cloudinit)$`)
	readable  = regexp.MustCompile(`^(iso/[^/]+|import/[^/]+(\.ova/[^/]+)?)$`) // also a disk in an OVA
	// ownedDisk has the base of a clone, if it is one, the guest's directory, if the storage has those, and a name that says whose the disk is.
	ownedDisk = regexp.MustCompile(`^(?:(?:[0-9]+/)?base-[0-9]+-[^/]+/)?(?:([0-9]+)/)?(?:vm|base)-([1-9][0-9]*)-[^/]+$`)
)

// ownerOf is the guest whose disk a volume is by its name behind the storage, "" for any other volume.
func ownerOf(name string) string {
	m := ownedDisk.FindStringSubmatch(name)
	if m == nil || m[1] != "" && m[1] != m[2] {
		return ""
	}
	return m[2]
}

// mayVolume says whether a guest may get a volume: a new one, one that is its own, or a CD or image for all. Another's disk takes the right to
// change that guest's disks, too, or to manage the storage.
func (c *call) mayVolume(id model.VMID, volume string) error {
	switch volume {
	case "", "none":
		return nil
	case "cdrom": // the node's own drive
		return c.who.Need("/", "Sys.Console")
	}
	on, name, ok := strings.Cut(volume, ":")
	if !ok || strings.HasPrefix(volume, "/") {
		return model.Errorf(model.ErrForbidden, "Permission check failed (only root can pass arbitrary filesystem paths)")
	}
	path := "/storage/" + on
	owner := ownerOf(name)
	switch {
	case owner == id.String():
		return nil
	case newVolume.MatchString(name):
		return c.who.Need(path, "Datastore.AllocateSpace")
	case readable.MatchString(name):
		return c.who.NeedAny(path, "Datastore.AllocateSpace", "Datastore.Audit")
	case owner == "" || c.who.Has(path, "Datastore.Allocate"):
		return c.who.Need(path, "Datastore.Allocate")
	}
	if err := c.who.Need(path, "Datastore.Audit"); err != nil {
		return err
	}
	return c.who.Need("/vms/"+owner, "VM.Config.Disk")
}

// mayPlaceStorage is stricter than Proxmox VE. Root on every node opens the images of a directory or an NFS server, and runs the scripts there: whoever chose the
// place, and could change files while they are looked at, would be root.
func (c *call) mayPlaceStorage() error {
	deleted := pveconf.SplitList(c.args["delete"])
	for _, key := range []string{"path", "server", "export", "options"} {
		if c.args.has(key) || slices.Contains(deleted, key) {
			return model.Errorf(model.ErrForbidden, "Permission check failed (only root can set '%s' of a storage)", key)
		}
	}
	return nil
}

// mayUseStorage is for what writes a guest's disks to a storage. Without a name that can be any.
func (c *call) mayUseStorage() error {
	if other := c.args["target-vmid"]; other != "" {
		if err := c.who.Need("/vms/"+other, "VM.Config.Disk"); err != nil {
			return err
		}
	}
	return c.who.Need("/storage/"+c.args["storage"], "Datastore.AllocateSpace")
}

// mayKeepMemory: to sleep on a disk takes one, and not only the power button.
func (c *call) mayKeepMemory() error {
	if !c.args.bool("todisk") {
		return nil
	}
	if err := c.who.Need(guestPath(c), "VM.Config.Disk"); err != nil || c.args["statestorage"] == "" {
		return err
	}
	return c.who.Need("/storage/"+c.args["statestorage"], "Datastore.AllocateSpace")
}

// mayMigrate: how the memory travels is root's business, and to another storage disks go if the asker may change them, and put some there.
func (c *call) mayMigrate() error {
	for _, key := range []string{"force", "migration_type", "migration_network"} {
		if c.args.has(key) {
			return model.Errorf(model.ErrForbidden, "Permission check failed (only root can use '%s')", key)
		}
	}
	if to := c.args["targetstorage"]; to != "" && to != "1" {
		if err := c.who.Need(guestPath(c), "VM.Config.Disk"); err != nil {
			return err
		}
		return c.who.Need("/storage/"+to, "Datastore.AllocateSpace")
	}
	return nil
}

// mayCommand: but for questions, QEMU's own commands reach files of the node.
func (c *call) mayCommand() error {
	first, _, _ := strings.Cut(strings.TrimSpace(c.args["command"]), " ")
	if first == "info" || first == "help" || c.who.ID() == access.Root {
		return nil
	}
	return model.Errorf(model.ErrForbidden, "Permission check failed (only root can give commands other than info and help)")
}

// seenGuests are those that the asker may see.
func seenGuests(c *call, guests []model.Guest) []model.Guest {
	return slices.DeleteFunc(slices.Clone(guests), func(g model.Guest) bool { return !c.who.Has("/vms/"+g.VMID.String(), "VM.Audit") })
}

// seenStorages are those that the asker may see or use.
func seenStorages(c *call, list []StorageInfo) []StorageInfo {
	return slices.DeleteFunc(slices.Clone(list), func(si StorageInfo) bool {
		return c.who.NeedAny("/storage/"+si.Storage, "Datastore.Audit", "Datastore.AllocateSpace") != nil
	})
}

// seenVolumes leaves out the disks of guests that the asker may not see.
func seenVolumes(c *call, list []storage.Volume) []storage.Volume {
	all := c.who.Has("/storage/"+c.args["storage"], "Datastore.Allocate")
	return slices.DeleteFunc(slices.Clone(list), func(v storage.Volume) bool {
		return !all && v.VMID != 0 && !c.who.Has("/vms/"+v.VMID.String(), "VM.Audit")
	})
}
