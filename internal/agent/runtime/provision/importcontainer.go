package provision

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func (containerPlanner) proxmox() proxmoxCommands { return proxmoxCommands{"pct", "pct rescan"} }

func (containerPlanner) adapt(ctx context.Context, p *importPlan) {
	p.refuseOnError(state.NewGuest{Node: p.Node, ID: p.id, Kind: model.CT}.CheckContainer(ctx, p.Store))
	p.dropUnsupported()
	p.checkVolumes(ctx)
	p.checkSnapshots(ctx)
	p.checkContainer()
}

// checkFile refuses what the creation of a container would.
func (containerPlanner) checkFile(
	ctx context.Context, _ *Importer, id model.VMID, conf *pveconf.Guest, set storages.Set,
) error {
	mounts := conf.Container().Mounts
	if len(mounts) == 0 || mounts[0].Key != "rootfs" || mounts[0].Bind() {
		return errors.New("a container needs rootfs: STORAGE:VOLUME; to create the volume, use `sauh ct create`")
	}
	for _, m := range mounts {
		if name, isVolume := state.VolumeStorage(m.Volume); isVolume {
			if err := set.Accepts(name, storage.RootDir); err != nil {
				return fmt.Errorf("%s: %w", m.Key, err)
			}
		}
	}
	for _, key := range conf.Keys() {
		if err := refuseContainerValue(conf, key); err != nil {
			return err
		}
	}
	if err := lxcct.Validate(id, conf); err != nil {
		return err
	}
	return checkUnmounted(ctx, conf, set)
}

func (containerPlanner) completeFile(_ context.Context, g *Importer, conf *pveconf.Guest, _ []byte) ([]byte, error) {
	all := difference(pveconf.NewGuest(model.CT), conf)
	err := fillGenerated(state.DatacenterIn(g.Files.Cache.Snapshot()), conf, all)
	return conf.Bytes(), err
}

// dropUnsupported removes the options that a container cannot have, which are reported as losses.
func (p *importPlan) dropUnsupported() {
	p.refuseOnError(dropUnsupported(p.conf))
	all, _ := p.conf.Snapshots() // parse has already validated the snapshots and the pending changes
	for _, s := range all {
		p.refuseOnError(p.conf.EditSnapshot(s.Name, dropUnsupported))
	}
	if pendingChanges, _ := p.conf.Pending(); len(pveconf.Unsupported(pendingChanges.Set)) > 0 {
		for _, loss := range pveconf.IgnoredGuestSettings(pendingChanges.Set) {
			p.addLoss("[PENDING] "+loss.What, "%s", loss.Why)
		}
		p.refuseOnError(dropUnsupported(pendingChanges.Set))
		p.conf.SetPending(pendingChanges)
	}
}

func dropUnsupported(conf *pveconf.Guest) error {
	keys := pveconf.KeysOf(model.CT)
	for _, what := range pveconf.Unsupported(conf) {
		key, option, _ := strings.Cut(what, ": ")
		name, _, isPart := strings.Cut(option, "=")
		value, _ := conf.Get(key)
		rest := ""
		if props, err := pveconf.ParseProps(key, keys.Format(key), value); isPart && err == nil {
			rest = keys.Print(key, props.Without(name))
		}
		if rest == "" {
			conf.Delete(key)
		} else if err := conf.Set(key, rest); err != nil {
			return err
		}
	}
	return nil
}

// checkContainer gives NICs a MAC address, and reports the settings that give the container access to the node.
func (p *importPlan) checkContainer() {
	c := p.conf.Container()
	for _, n := range c.NICs {
		if value, _ := p.conf.Get(n.Key); n.MAC == "" {
			value, err := addContainerMAC(state.DatacenterIn(p.Files.Cache.Snapshot()), n.Key, value)
			p.refuseOnError(err)
			p.refuseOnError(p.conf.Set(n.Key, value))
			p.note("%s has no MAC address and gets a new one", n.Key)
		}
	}
	if !c.Unprivileged {
		p.note("the container is privileged, so its root has root's access to the node")
	}
	if len(c.Raw) > 0 {
		p.note("its lxc.* lines are passed to LXC; check that their paths and devices exist on this node")
	}
}

// addContainerMAC is like addMAC, for a container.
func addContainerMAC(d pveconf.Datacenter, key, value string) (string, error) {
	n, err := pveconf.ParseContainerNIC(key, value)
	if err != nil || n.MAC != "" {
		return value, err
	}
	return pveconf.KeysOf(model.CT).Print(key, n.Props.Set("hwaddr", state.RandomMAC(d))), nil
}

func (containerPlanner) checkStorage(p *importPlan, r pveimport.Reference, storageName string) error {
	if r.Kind != pveimport.Disk {
		return nil
	}
	if pveconf.IsSubvolume(r.Volume) && p.set.TypeOf(storageName).Name != "zfspool" {
		return model.Errorf(model.ErrInvalid, "%s is a subvolume, which only a ZFS storage can hold", r.Volume)
	}
	return p.set.Accepts(storageName, storage.RootDir)
}

// checkContent checks that an image holds an ext4 file system that is complete and not mounted. No lock shows that
// Proxmox VE has mounted an image, but the file system's own state does.
func (containerPlanner) checkContent(
	ctx context.Context, p *importPlan, r pveimport.Reference, src storage.Source,
) error {
	if src.Format != storage.Raw || !filepath.IsAbs(src.File) {
		p.note("%s: the file system in %s was not checked; make sure that the container is stopped in Proxmox VE",
			r.Place(), r.Volume)
		return nil
	}
	fs, err := storage.CallOrAbandon(ctx, func() (superblock, error) { return readSuperblock(src.File) },
		func(cause error) error { return cause })
	switch {
	case err != nil:
		return fmt.Errorf("read the file system in %s: %w", r.Volume, err)
	case !fs.valid:
		return fmt.Errorf("volume %s has no ext4 file system; check that it is the container's volume", r.Volume)
	case fs.bytes > src.Size:
		return fmt.Errorf("volume %s has only %s of its file system's %s; copy it again", r.Volume,
			units.FormatBytes(src.Size), units.FormatBytes(fs.bytes))
	case fs.mounted:
		return fmt.Errorf("the file system in %s is mounted, or was not unmounted cleanly; in Proxmox VE, stop the "+
			"container and run `pct fsck %s --device %s`, and copy the volume again if this is a copy", r.Volume, p.id,
			r.Key)
	}
	return nil
}

// checkUnmounted refuses a container with a raw image whose file system is mounted, such as by Proxmox VE.
func checkUnmounted(ctx context.Context, conf *pveconf.Guest, set storages.Set) error {
	for _, d := range conf.OwnDisks() {
		image, err := set.Attach(ctx, d.Value)
		if err != nil || image.Format != storage.Raw || image.Kind == storage.KindClient {
			continue // the container's start reports a missing volume
		}
		fs, err := storage.CallOrAbandon(ctx, func() (superblock, error) { return readSuperblock(image.Path) },
			func(cause error) error { return cause })
		if err == nil && fs.valid && fs.mounted {
			return fmt.Errorf("%s: the file system in %s is mounted, or was not unmounted cleanly; stop the container "+
				"that uses it, and run `e2fsck -p %s`", d.Key, d.Value, image.Path)
		}
	}
	return nil
}

// superblock is what an import needs to know of an ext4 file system.
type superblock struct {
	valid, mounted bool
	bytes          int64
}

// readSuperblock follows the kernel's Documentation/filesystems/ext4/super.rst.
func readSuperblock(file string) (superblock, error) {
	const (
		offset, magic          = 1024, 0xef53
		needsRecovery, is64Bit = 0x4, 0x80 // in s_feature_incompat
		maxBlockShift          = 6
	)
	f, err := os.Open(file)
	if err != nil {
		return superblock{}, err
	}
	defer f.Close()
	b := make([]byte, 1024)
	if _, err := f.ReadAt(b, offset); err != nil {
		return superblock{}, err
	}
	word := func(at int) int64 { return int64(binary.LittleEndian.Uint32(b[at:])) }
	blocks, shift, features := word(0x4), word(0x18), word(0x60)
	if features&is64Bit != 0 {
		blocks |= word(0x150) << 32
	}
	valid := binary.LittleEndian.Uint16(b[0x38:]) == magic && shift <= maxBlockShift
	return superblock{valid: valid, mounted: features&needsRecovery != 0, bytes: blocks << (10 + shift)}, nil
}

// dryRun runs the checks of a start. It skips them where they cannot pass: they need the root volume, and refuse a
// template.
func (containerPlanner) dryRun(ctx context.Context, p *importPlan, next *pveconf.Guest) error {
	if next.Template() || slices.Contains(p.broken, "rootfs") {
		return nil
	}
	for _, key := range p.broken {
		next.Delete(key)
	}
	for _, rt := range p.Starter.Runtimes {
		if rt.Kind() == model.CT {
			return p.Starter.Check(ctx, rt, p.id, next, p.set)
		}
	}
	return fmt.Errorf("node %s cannot run containers", p.Node)
}
