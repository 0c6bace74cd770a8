package guest

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// keyPrivileges maps a guest's configuration keys to the privilege needed to change them. Other keys affect the node
// itself, and are reserved for root.
func keyPrivileges() map[string]string {
	out := map[string]string{}
	for privilege, keys := range map[string]string{
		"VM.Config.CPU":    "cores cpu cpulimit cpuunits numa smp sockets vcpus",
		"VM.Config.Memory": "allow-ksm balloon memory shares",
		"VM.Config.HWType": "acpi audio hotplug kvm machine scsihw smbios tablet vga vmgenid watchdog",
		"VM.Config.Options": "agent autostart bios description keyboard localtime migrate_downtime migrate_speed " +
			"name onboot ostype protection reboot startdate startup tags tdf template",
		"VM.Config.Disk":      "boot bootdisk cdrom efidisk ide sata scsi tpmstate unused virtio",
		"VM.Config.Network":   "net",
		"VM.Config.Cloudinit": "cicustom cipassword citype ciupgrade ciuser ipconfig nameserver searchdomain sshkeys",
		"VM.PowerMgmt":        "freeze",
	} {
		for k := range strings.FieldsSeq(keys) {
			out[k] = privilege
		}
	}
	return out
}

// MayConfigure checks the privileges for the keys that a request changes in an existing guest. It is stricter than
// Proxmox VE where that would inspect storages.
func MayConfigure(c *rest.Call) error { return maySet(c, "", settingsOf(c)) }

// MayCreate checks the privileges for the keys of a new guest. Privileges on the pool that it is added to count.
// The settings of a restore are checked by its handler, which reads them from the backup.
func MayCreate(c *rest.Call) error {
	if !isRestore(c) || !c.Args.Bool("force") { // VM.Backup only allows replacing a guest
		if err := needOnGuest(c, c.Args["pool"], "VM.Allocate"); err != nil {
			return err
		}
	}
	if err := cmp.Or(mayAddToPool(c), mayReadSnippets(c, nil)); err != nil {
		return err
	}
	if c.Args.Bool("start") {
		if err := needOnGuest(c, c.Args["pool"], "VM.PowerMgmt"); err != nil {
			return err
		}
	}
	if c.Args.Bool("ha-managed") { // as for POST /cluster/ha/resources
		if err := c.Caller.Need("/", "Sys.Console"); err != nil {
			return err
		}
	}
	if isRestore(c) {
		return nil
	}
	set := settingsOf(c)
	if c.Kind == model.CT {
		if err := mayCreateContainer(c, set); err != nil {
			return err
		}
		delete(set, "unprivileged") // it is the default
	}
	return maySet(c, c.Args["pool"], set)
}

// MayRollBack requires the power privilege if a rollback also starts the guest.
func MayRollBack(c *rest.Call) error {
	if !c.Args.Bool("start") {
		return nil
	}
	return c.Caller.Need(rest.GuestPath(c), "VM.PowerMgmt")
}

// mayAddToPool checks the pool of a new guest, because the pool's users get privileges on the guest.
func mayAddToPool(c *rest.Call) error {
	if !c.Args.Has("pool") {
		return nil
	}
	return c.Caller.NeedAny("/pool/"+c.Args["pool"], "VM.Allocate", "Pool.Allocate")
}

// maySet checks that the caller may set the keys in changed, and delete those that the request lists. pool is that of a
// new guest.
func maySet(c *rest.Call, pool string, changed map[string]string) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	for _, list := range []string{"delete", "revert", "idlist"} {
		for _, k := range pveconf.SplitList(c.Args[list]) {
			if _, set := changed[k]; !set {
				changed[k] = ""
			}
		}
	}
	need := func(privilege string) error { return needOnGuest(c, pool, privilege) }
	for k, v := range changed {
		if err := maySetKey(c, need, volumeOwner(c, pool), k, v); err != nil {
			return err
		}
	}
	return nil
}

// volumeOwner returns the guest whose volumes need no further privilege. A user who creates the guest only through a
// pool does not get the volumes of an earlier guest with the same ID.
func volumeOwner(c *rest.Call, pool string) model.VMID {
	if pool != "" && !c.Caller.Has(rest.GuestPath(c), "VM.Allocate") {
		return 0
	}
	return c.Args.VMID()
}

// maySetKey checks one key for a user other than root. need checks a privilege on the guest.
func maySetKey(c *rest.Call, need func(privilege string) error, owner model.VMID, key, value string) error {
	if c.Kind == model.CT {
		return maySetOnContainer(c, need, owner, key, value)
	}
	base, _, _ := pveconf.SplitIndex(key)
	privilege := keyPrivileges()[base]
	switch {
	case base == "serial" && (value == "socket" || value == ""):
		privilege = "VM.Config.HWType"
	case privilege == "":
		return rootOnly(key)
	case isCDROM(key, value):
		privilege = "VM.Config.CDROM"
	}
	if err := need(privilege); err != nil {
		return err
	}
	if base == "startup" { // the node's other guests wait for this one
		if err := c.Caller.Need("/", "Sys.Modify"); err != nil {
			return err
		}
	}
	return mayUse(c, owner, base, value)
}

// needOnGuest requires a privilege on the guest or, for a new guest, on its pool if that is not "".
func needOnGuest(c *rest.Call, pool, privilege string) error {
	if pool != "" && c.Caller.Has("/pool/"+pool, privilege) {
		return nil
	}
	return c.Caller.Need(rest.GuestPath(c), privilege)
}

func rootOnly(key string) error {
	return model.Errorf(model.ErrForbidden, "Permission check failed (only root can set '%s' config)", key)
}

// isCDROM reports whether a key's value is a CD-ROM drive.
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

// mayReplace requires VM.Config.Disk if a CD-ROM replaces a disk, because that detaches the disk.
func (h *Config) mayReplace(ctx context.Context, c *rest.Call, set map[string]string) error {
	if c.Caller.ID() == access.Root || c.Caller.Has(rest.GuestPath(c), "VM.Config.Disk") {
		return nil
	}
	for k, v := range set {
		if !isCDROM(k, v) {
			continue
		}
		old, err := h.guests.Config(ctx, c.Args.VMID())
		if err != nil {
			return err
		}
		key := pveconf.Canonical(k)
		existing := []string{old.Values[key]}
		for _, r := range old.Rows {
			if r.Key == key {
				existing = append(existing, r.Value, r.Pending)
			}
		}
		if slices.ContainsFunc(existing, func(v string) bool { return v != "" && !isCDROM(key, v) }) {
			return c.Caller.Need(rest.GuestPath(c), "VM.Config.Disk")
		}
	}
	return nil
}

// MayMakeClone checks the target pool and storage of a clone. The handler checks what depends on the source guest.
func MayMakeClone(c *rest.Call) error {
	if err := mayAddToPool(c); err != nil || c.Args["storage"] == "" {
		return err
	}
	return MayUseStorage(c)
}

// mayClone checks the bridges of the source's NICs, and the storages of its disks unless the request names a storage.
func (h *Disks) mayClone(ctx context.Context, c *rest.Call, id model.VMID) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	var values map[string]string
	cfg, err := h.guests.Config(ctx, id)
	if values = currentValues(cfg); c.Args["snapname"] != "" {
		values, err = h.snapshots.SnapshotConfig(ctx, id, c.Args["snapname"])
	}
	if err == nil && c.Kind == model.CT {
		err = mayChangeRootOnly(c, plainContainer(), withoutLock(values))
	}
	if err != nil {
		return err
	}
	for k, v := range values {
		base, _, _ := pveconf.SplitIndex(k)
		err := error(nil)
		switch base {
		case "net":
			err = mayConnect(c, v)
		case "efidisk", "ide", "sata", "scsi", "tpmstate", "virtio", "rootfs", "mp":
			err = mayAllocateSpace(c, k, v)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// mayRollBackContainer refuses a rollback that would change a container's root-only settings.
func (h *Disks) mayRollBackContainer(ctx context.Context, c *rest.Call, id model.VMID) error {
	if c.Kind != model.CT || c.Caller.ID() == access.Root {
		return nil
	}
	cfg, err := h.guests.Config(ctx, id)
	if err != nil {
		return err
	}
	saved, err := h.snapshots.SnapshotConfig(ctx, id, c.Args["snapname"])
	if err != nil {
		return err
	}
	return mayChangeRootOnly(c, withoutLock(nextValues(cfg)), withoutLock(saved))
}

// mayReassign checks the move of a disk to another guest, which must be of the same kind.
func (h *Disks) mayReassign(ctx context.Context, c *rest.Call, key, value string, target model.VMID) error {
	if _, err := h.guests.Owner(ctx, target); err == nil && h.guests.Kind(target) != c.Kind {
		return rest.InvalidParam("target-vmid", "%d is a %s; choose a %s",
			target, h.guests.Kind(target).Noun(), c.Kind.Noun())
	}
	if c.Kind == model.CT {
		const action = "reassign the volumes of"
		after := plainContainer()
		after[key] = value
		return cmp.Or(mayControl(ctx, h.guests, c, c.Args.VMID(), action), mayControl(ctx, h.guests, c, target, action),
			mayChangeRootOnly(c, plainContainer(), after), mayAllocateSpace(c, key, value))
	}
	if d, err := pveconf.ParseDisk(key, value); err == nil {
		return mayAllocateSpace(c, d.Key, d.Volume)
	}
	return nil
}

// mayAllocateSpace checks the storage of a disk that grows, or that is cloned on the same storage.
func mayAllocateSpace(c *rest.Call, key, value string) error {
	on, name, ok := strings.Cut(value, ":")
	if m, err := pveconf.ParseMount(key, value); pveconf.IsMountKey(key) && err == nil {
		on, name, ok = strings.Cut(m.Volume, ":")
	}
	if !ok || c.Args["storage"] != "" || isCDROM(key, value) && !strings.Contains(name, "cloudinit") {
		return nil
	}
	return c.Caller.Need("/storage/"+on, "Datastore.AllocateSpace")
}

// mayUse checks the resources that a value refers to: volumes, snippets and bridges.
func mayUse(c *rest.Call, id model.VMID, base, value string) error {
	switch base {
	case "net":
		return mayConnect(c, value)
	case "cicustom":
		return mayUseSnippetStorages(c, value)
	}
	if !namesVolume(base) {
		return nil
	}
	for _, volume := range volumesOf(value) {
		if err := mayUseVolume(c, id, volume); err != nil {
			return err
		}
	}
	return nil
}

// namesVolume reports whether keys with this base name, such as "scsi" or "mp", have a volume in their value.
func namesVolume(base string) bool {
	return slices.Contains(strings.Fields("cdrom efidisk ide mp rootfs sata scsi tpmstate unused virtio"), base)
}

// volumesOf returns the volumes and paths that the value of a disk or mount point refers to.
func volumesOf(value string) []string {
	var out []string
	for part := range strings.SplitSeq(value, ",") {
		key, volume, named := strings.Cut(part, "=")
		switch {
		case !named || strings.ContainsAny(key, ":/"): // the volume, at any position; its name may contain "="
			out = append(out, part)
		case key == "file" || key == "volume" || key == "import-from":
			out = append(out, volume)
		}
	}
	return out
}

// mayUseSnippetStorages checks the storages of the snippets that cicustom names. See also [mayReadSnippets].
func mayUseSnippetStorages(c *rest.Call, value string) error {
	if value == "" {
		return nil
	}
	custom, err := pveconf.ParseCICustom(value)
	if err != nil {
		return err
	}
	for _, volume := range []string{custom.Meta, custom.Network, custom.User, custom.Vendor} {
		if on, _, _ := strings.Cut(volume, ":"); on != "" {
			if err := c.Caller.NeedAny("/storage/"+on, "Datastore.AllocateSpace", "Datastore.Audit"); err != nil {
				return err
			}
		}
	}
	return nil
}

// mayConnect requires SDN.Use on a NIC's VLANs or, for an untagged NIC, on the whole bridge. A NIC without a bridge
// gets the node's default bridge, whose name only the node knows.
func mayConnect(c *rest.Call, value string) error {
	if value == "" {
		return nil
	}
	net, err := pveconf.ParseNet("net0", value)
	if c.Kind == model.CT {
		var nic pveconf.ContainerNIC
		nic, err = pveconf.ParseContainerNIC("net0", value)
		net = nic.Net
	}
	if err != nil {
		return err
	}
	bridge := c.BridgePath(net.Bridge)
	if net.Bridge == "" || net.Tag == 0 {
		return c.Caller.Need(bridge, "SDN.Use")
	}
	// Trunks has each VLAN once, however often it was listed
	for _, r := range append(net.Trunks, pveconf.Range{First: net.Tag, Last: net.Tag}) {
		for id := r.First; id <= min(r.Last, maxVLAN); id++ {
			if err := c.Caller.Need(bridge+"/"+strconv.Itoa(id), "SDN.Use"); err != nil {
				return err
			}
		}
	}
	return nil
}

// maxVLAN is the highest VLAN ID.
const maxVLAN = 4094

var (
	newVolume = regexp.MustCompile(`^([0-9.]+|cloudinit)$`)
	readable  = regexp.MustCompile(`^(iso/[^/]+|import/[^/]+(\.ova/[^/]+)?)$`) // also a disk in an OVA
	// ownedDisk matches a volume name: an optional base of a linked clone, an optional guest directory, and a name with
	// the owner's ID.
	ownedDisk = regexp.MustCompile(`^(?:(?:[0-9]+/)?base(?:vol)?-[0-9]+-[^/]+/)?(?:([0-9]+)/)?` +
		`(?:vm|base|subvol|basevol)-([1-9][0-9]*)-[^/]+$`)
)

// ownerOf returns the ID of the guest that owns a volume, from its name without the storage, or "" if it is not a
// guest's disk.
func ownerOf(name string) string {
	m := ownedDisk.FindStringSubmatch(name)
	if m == nil || m[1] != "" && m[1] != m[2] {
		return ""
	}
	return m[2]
}

// mayUseVolume checks that a guest may get a volume: a new one, one of its own, or a shared ISO or import image.
// Another guest's disk also requires the privilege to change that guest's disks, or to manage the storage.
func mayUseVolume(c *rest.Call, id model.VMID, volume string) error {
	switch volume {
	case "", "none":
		return nil
	case "cdrom": // the node's own drive
		return c.Caller.Need("/", "Sys.Console")
	}
	on, name, ok := strings.Cut(volume, ":")
	if !ok || strings.HasPrefix(volume, "/") {
		return model.Errorf(model.ErrForbidden,
			"Permission check failed (only root can pass arbitrary filesystem paths)")
	}
	path := "/storage/" + on
	owner := ownerOf(name)
	switch {
	case owner == id.String():
		return nil
	case newVolume.MatchString(name):
		return c.Caller.Need(path, "Datastore.AllocateSpace")
	case readable.MatchString(name) && c.Kind != model.CT:
		return c.Caller.NeedAny(path, "Datastore.AllocateSpace", "Datastore.Audit")
	case owner == "" || c.Caller.Has(path, "Datastore.Allocate"):
		return c.Caller.Need(path, "Datastore.Allocate")
	}
	if err := c.Caller.Need(path, "Datastore.Audit"); err != nil {
		return err
	}
	return c.Caller.Need("/vms/"+owner, "VM.Config.Disk")
}

// MayUseStorage checks the privilege to allocate disks on the target storage or, if none is named, on all storages.
// For a disk that goes to another guest it checks that guest, and the handler checks the disk's storage.
func MayUseStorage(c *rest.Call) error {
	if other := c.Args["target-vmid"]; other != "" {
		return c.Caller.Need("/vms/"+other, "VM.Config.Disk")
	}
	return c.Caller.Need("/storage/"+c.Args["storage"], "Datastore.AllocateSpace")
}

// MayHibernate requires disk and storage privileges if a suspend writes the guest's memory to disk.
func MayHibernate(c *rest.Call) error {
	if !c.Args.Bool("todisk") {
		return nil
	}
	if err := c.Caller.Need(rest.GuestPath(c), "VM.Config.Disk"); err != nil || c.Args["statestorage"] == "" {
		return err
	}
	return c.Caller.Need("/storage/"+c.Args["statestorage"], "Datastore.AllocateSpace")
}

// MayMigrate reserves the transport options for root, and checks the privileges to move disks to another storage.
func MayMigrate(c *rest.Call) error {
	for _, key := range []string{"force", "migration_type", "migration_network"} {
		if c.Args.Has(key) {
			return model.Errorf(model.ErrForbidden, "Permission check failed (only root can use '%s')", key)
		}
	}
	storages, err := pveconf.ParseStorageMap(c.Args[targetStorageParam(c)])
	if err != nil {
		return err
	}
	for _, to := range storages.Targets() {
		if err := c.Caller.Need(rest.GuestPath(c), "VM.Config.Disk"); err != nil {
			return err
		}
		if err := c.Caller.Need("/storage/"+to, "Datastore.AllocateSpace"); err != nil {
			return err
		}
	}
	return nil
}

// MayRunMonitorCommand reserves QEMU monitor commands other than info and help for root: they can access the node's
// files.
func MayRunMonitorCommand(c *rest.Call) error {
	first, _, _ := strings.Cut(strings.TrimSpace(c.Args["command"]), " ")
	if first == "info" || first == "help" || c.Caller.ID() == access.Root {
		return nil
	}
	return model.Errorf(model.ErrForbidden,
		"Permission check failed (only root can run commands other than info and help)")
}

// checkPoolExists refuses a nonexistent pool, with which a user with privileges on /pool could create guests outside
// any pool.
func checkPoolExists(accounts api.Access, c *rest.Call) error {
	if !c.Args.Has("pool") {
		return nil
	}
	db, err := accounts.AccessDB()
	if err == nil {
		_, err = db.Pool(c.Args["pool"])
	}
	return err
}
